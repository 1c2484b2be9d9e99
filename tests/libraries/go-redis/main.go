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

func main() {
	name, ctx := os.Args[1], context.Background()
	options := &redis.FailoverOptions{MasterName: os.Args[2]}
	for port := range strings.SplitSeq(os.Args[3], ",") {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	if login := os.Args[4:]; len(login) > 0 {
		ca, err := os.ReadFile(login[0])
		must(err)
		options.TLSConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		options.TLSConfig.RootCAs.AppendCertsFromPEM(ca)
		options.Username, options.Password = login[1], login[2]
		options.SentinelUsername, options.SentinelPassword = login[1], login[2]
	}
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
