package main

import (
	"encoding/binary"
	"fmt"
	"math/rand"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
)

const keys = 100_000

const (
	warmingUp = iota
	measuring
	draining
)

type proposal struct {
	state *dragonboat.RequestState
	sent  time.Time
}

// Proposals complete in order, so one goroutine with a ring can keep all of them in flight.
func propose(host *dragonboat.NodeHost, inFlight int, phase *atomic.Int32) (latencies []time.Duration, failed int) {
	ring := make([]proposal, inFlight)
	session := host.GetNoOPSession(shardID)
	random := rand.New(rand.NewSource(0))
	command := make([]byte, keyBytes+valueBytes)
	for i := range command {
		command[i] = 'a' + byte(random.Intn(26))
	}
	latencies = make([]time.Duration, 0, 4<<20)
	for i, open := 0, 0; phase.Load() != draining || open > 0; i = (i + 1) % len(ring) {
		if oldest := &ring[i]; oldest.state != nil {
			if result := <-oldest.state.ResultC(); !result.Completed() {
				failed++
			} else if phase.Load() == measuring {
				latencies = append(latencies, time.Since(oldest.sent))
			}
			oldest.state.Release()
			oldest.state = nil
			open--
		}
		if phase.Load() == draining {
			continue
		}
		binary.BigEndian.PutUint64(command[keyBytes-8:], uint64(random.Intn(keys)))
		binary.BigEndian.PutUint64(command[keyBytes:], random.Uint64())
		sent := time.Now()
		if state, err := host.Propose(session, command, 10*time.Second); err != nil {
			failed++
			time.Sleep(time.Millisecond)
		} else {
			ring[i] = proposal{state, sent}
			open++
		}
	}
	return latencies, failed
}

func run(host *dragonboat.NodeHost, inFlight int, warmUp, seconds float64) {
	var phase atomic.Int32
	var latencies []time.Duration
	var failed int
	var load sync.WaitGroup
	load.Go(func() { latencies, failed = propose(host, inFlight, &phase) })
	time.Sleep(time.Duration(warmUp * float64(time.Second)))
	fmt.Println("BEGIN")
	began := time.Now()
	phase.Store(measuring)
	time.Sleep(time.Duration(seconds * float64(time.Second)))
	phase.Store(draining)
	took := time.Since(began).Seconds()
	fmt.Println("STOP")
	load.Wait()
	slices.Sort(latencies)
	micros := func(perMille int) float64 {
		if len(latencies) == 0 {
			return 0
		}
		return float64(latencies[len(latencies)*perMille/1000]) / float64(time.Microsecond)
	}
	fmt.Printf(`END {"writes":%d,"seconds":%f,"p50_us":%f,"p999_us":%f,"errors":%d}`+"\n", len(latencies), took, micros(500), micros(999), failed)
}
