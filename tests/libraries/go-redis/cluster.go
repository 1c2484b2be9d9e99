package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"
)

// The application of test_cluster.py. Arguments: NAME PORT [CA USER PASSWORD]
func runCluster(ctx context.Context, args []string) {
	options := &redis.ClusterOptions{Addrs: []string{"127.0.0.1:" + args[1]}}
	options.TLSConfig, options.Username, options.Password = login(args[2:])
	client := redis.NewClusterClient(options)
	must(client.Ping(ctx).Err())
	fmt.Println("connected")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if err := check(ctx, client, words[0], words[1:]); err != nil {
			fmt.Println("result", err)
		}
	}
}

func check(ctx context.Context, client *redis.ClusterClient, value string, keys []string) error {
	pipeline, right := client.Pipeline(), 0
	for _, key := range keys {
		pipeline.Set(ctx, key, value, 0)
	}
	if _, err := pipeline.Exec(ctx); err != nil {
		return err
	}
	for _, key := range keys {
		if client.Get(ctx, key).Val() == value {
			right++
		}
	}
	var scanned, listed []string
	var lock sync.Mutex
	err := client.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		lock.Lock()
		defer lock.Unlock()
		scan := master.Scan(ctx, 0, "", 7).Iterator()
		for scan.Next(ctx) {
			scanned = append(scanned, scan.Val())
		}
		listed = append(listed, master.Keys(ctx, "*").Val()...)
		return scan.Err()
	})
	if err == nil {
		distinct := slices.Compact(slices.Sorted(slices.Values(scanned)))
		fmt.Println("result", right, len(scanned), len(distinct), len(listed), client.DBSize(ctx).Val())
	}
	return err
}
