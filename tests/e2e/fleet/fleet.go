// Command fleet starts many etcd clients at once. Each logs in, puts a key and gets it, with no retries but the library's.
// The first error ends the program. Otherwise it prints one line, and keeps its connections until it is killed.
// With -lease, a single client keeps a lease instead, and prints a line for each renewal.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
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
	caFile := flag.String("cacert", "", "the file of the CA, if the nodes serve TLS")
	leaseSeconds := flag.Int64("lease", 0, "the TTL of the lease to keep, in seconds")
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
	if *caFile != "" {
		config.TLS = trusting(*caFile)
	}
	if *leaseSeconds > 0 {
		log.Fatalf("cannot keep the lease: %v", keepLease(config, *leaseSeconds))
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

func trusting(caFile string) *tls.Config {
	pem, err := os.ReadFile(caFile)
	if err != nil {
		log.Fatalf("cannot read the CA: %v", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		log.Fatalf("%s has no certificate", caFile)
	}
	return &tls.Config{RootCAs: roots}
}

// keepLease returns only if the client does not get the lease, or loses it.
func keepLease(config clientv3.Config, seconds int64) error {
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	lease, err := client.Grant(context.Background(), seconds)
	if err != nil {
		return err
	}
	renewals, err := client.KeepAlive(context.Background(), lease.ID)
	if err != nil {
		return err
	}
	for range renewals {
		fmt.Println("renewed")
	}
	return errors.New("it has expired, or no renewal was answered in time")
}
