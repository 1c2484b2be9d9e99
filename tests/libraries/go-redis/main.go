// The application of test_sentinel.py, with go-redis. Arguments: NAME SERVICE PORTS [CA USER PASSWORD]
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// login reads the optional arguments CA USER PASSWORD.
func login(args []string) (*tls.Config, string, string) {
	if len(args) == 0 {
		return nil, "", ""
	}
	ca, err := os.ReadFile(args[0])
	must(err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	return config, args[1], args[2]
}

func main() {
	name, ctx := os.Args[1], context.Background()
	if name == "cluster" {
		runCluster(ctx, os.Args[2:])
		return
	}
	options := &redis.FailoverOptions{MasterName: os.Args[2]}
	for port := range strings.SplitSeq(os.Args[3], ",") {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	options.TLSConfig, options.Username, options.Password = login(os.Args[4:])
	options.SentinelUsername, options.SentinelPassword = options.Username, options.Password
	client := redis.NewFailoverClient(options)
	subscriber := client.Subscribe(ctx, "app:news")
	must(subscriber.PSubscribe(ctx, "app:alerts:*"))
	fmt.Println("subscribed")
	for message := range subscriber.Channel() {
		if err := client.Set(ctx, message.Channel+":"+name, message.Payload, 0).Err(); err != nil {
			log.Print(err)
		}
	}
}
