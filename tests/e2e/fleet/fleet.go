// Command fleet starts many etcd clients at once. Each logs in, puts a key and gets it, with no retries but the library's.
// The first error ends the program. Otherwise it prints one line, and keeps its connections until it is killed.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	// The last login waits for the password hashes of all others. A node lets it wait for five minutes.
	loginTimeout = 7 * time.Minute
	// The requests share the cores with those hashes.
	requestsTimeout = time.Minute
)

func main() {
	count := flag.Int("clients", 1, "the number of clients")
	endpoints := flag.String("endpoints", "", "the URLs of the nodes, separated by commas")
	source := flag.String("source", "", "the IP address that all clients connect from")
	user := flag.String("user", "", "the user, whose password is in FLEET_PASSWORD")
	flag.Parse()

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(*source)}}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", address)
	}
	config := clientv3.Config{
		Endpoints:   strings.Split(*endpoints, ","),
		Username:    *user,
		Password:    os.Getenv("FLEET_PASSWORD"),
		DialTimeout: loginTimeout,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	}
	served := make(chan time.Duration, *count)
	for number := 0; number < *count; number++ {
		go runClient(config, number, served)
	}
	var slowest time.Duration
	for number := 0; number < *count; number++ {
		slowest = max(slowest, <-served)
	}
	fmt.Printf("Go client %s; the slowest put and get took %.2f s\n", version.Version, slowest.Seconds())
	select {}
}

// runClient reports the time of its put and get, and leaves the client open.
func runClient(config clientv3.Config, number int, served chan<- time.Duration) {
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatalf("client %d cannot log in: %v", number, err)
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), requestsTimeout)
	defer cancel()
	key, value := fmt.Sprintf("fleet/%d", number), fmt.Sprintf("value %d", number)
	if _, err := client.Put(ctx, key, value); err != nil {
		log.Fatalf("client %d cannot put: %v", number, err)
	}
	reply, err := client.Get(ctx, key)
	if err != nil {
		log.Fatalf("client %d cannot get: %v", number, err)
	}
	if len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != value {
		log.Fatalf("client %d put %q, but got %v", number, value, reply.Kvs)
	}
	served <- time.Since(began)
}
