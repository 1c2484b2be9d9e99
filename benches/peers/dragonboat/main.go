// One Dragonboat node with an in-memory key-value store. Node 1 leads and generates the load; ../README.md has the control lines.
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

const (
	shardID    = 1
	leaderID   = 1
	keyBytes   = 16
	valueBytes = 256
)

var errNoSnapshots = errors.New("snapshots are off")

type store map[[keyBytes]byte]*[valueBytes]byte

func (s store) Update(entry sm.Entry) (sm.Result, error) {
	key := [keyBytes]byte(entry.Cmd[:keyBytes])
	value := s[key]
	if value == nil {
		value = new([valueBytes]byte)
		s[key] = value
	}
	copy(value[:], entry.Cmd[keyBytes:])
	return sm.Result{Value: 1}, nil
}

func (s store) Lookup(any) (any, error) { return len(s), nil }

func (s store) SaveSnapshot(io.Writer, sm.ISnapshotFileCollection, <-chan struct{}) error {
	return errNoSnapshots
}

func (s store) RecoverFromSnapshot(io.Reader, []sm.SnapshotFile, <-chan struct{}) error {
	return errNoSnapshots
}

func (s store) Close() error { return nil }

func start(id, nodes, basePort uint64, dir string) (*dragonboat.NodeHost, error) {
	members := map[uint64]string{}
	for member := uint64(1); member <= nodes; member++ {
		members[member] = fmt.Sprintf("127.0.0.1:%d", basePort+member)
	}
	settings := config.NodeHostConfig{NodeHostDir: dir, RTTMillisecond: 50, RaftAddress: members[id], ListenAddress: members[id]}
	settings.Expert.LogDBFactory = tan.Factory
	// One group uses only one of the default 16 workers of each kind.
	settings.Expert.LogDB = config.GetDefaultLogDBConfig()
	settings.Expert.LogDB.Shards = 1
	engine := config.GetDefaultEngineConfig()
	engine.ExecShards, engine.CommitShards, engine.ApplyShards = 1, 1, 1
	settings.Expert.Engine = engine
	host, err := dragonboat.NewNodeHost(settings)
	if err != nil {
		return nil, err
	}
	replica := config.Config{ReplicaID: id, ShardID: shardID, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true}
	return host, host.StartReplica(members, false, func(_, _ uint64) sm.IStateMachine { return store{} }, replica)
}

// A proposal at a follower would cost a further hop.
func becomeLeader(host *dragonboat.NodeHost) {
	for {
		leader, _, known, _ := host.GetLeaderID(shardID)
		if known && leader == leaderID {
			return
		}
		if known {
			_ = host.RequestLeaderTransfer(shardID, leaderID)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func main() {
	id := flag.Uint64("id", 1, "this node's id, from 1")
	nodes := flag.Uint64("nodes", 5, "number of nodes")
	basePort := flag.Uint64("base-port", 25100, "node N listens on this port plus N")
	dir := flag.String("dir", "", "data directory")
	flag.Parse()
	for _, name := range []string{"raft", "rsm", "transport", "dragonboat", "logdb", "config", "tan", "raftpb", "registry", "settings"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	host, err := start(*id, *nodes, *basePort, *dir)
	if err != nil {
		log.Fatal(err)
	}
	if *id == leaderID {
		becomeLeader(host)
	}
	fmt.Println("READY")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var inFlight int
		var warmUp, seconds float64
		if _, err := fmt.Sscanf(input.Text(), "run %d %f %f", &inFlight, &warmUp, &seconds); err != nil {
			log.Fatalf("%q is not `run IN_FLIGHT WARM_UP SECONDS`: %v", input.Text(), err)
		}
		run(host, inFlight, warmUp, seconds)
	}
}
