// Command turnover runs long-lived etcd clients until it is killed, and prints a line of JSON for each call and each
// response. It judges nothing, and repeats no call by itself: only the library does.
//
// Its argument names its keys. The working directory has the files of `aspen client add app`, and orders.json.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"log"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
)

const (
	// The pause between an actor's rounds, which keeps the load light.
	pause = 200 * time.Millisecond
	// No call of a working cluster takes this long, even on a busy machine.
	callTimeout = time.Minute
)

// orders is what the scenario can change while the program runs.
type orders struct {
	Endpoints []string
	// The ID of the member that meets the next event. Long-lived streams move to it once.
	Target uint64
}

var currentOrders atomic.Pointer[orders]

// record is a line of the output. records.py describes its fields.
type record struct {
	Actor    string  `json:"actor"`
	Call     string  `json:"call"`
	Began    float64 `json:"began"`
	Ended    float64 `json:"ended"`
	Error    string  `json:"error,omitempty"`
	Member   uint64  `json:"member,omitempty"`
	Revision int64   `json:"revision,omitempty"`
	Key      string  `json:"key,omitempty"`
	Events   []event `json:"events,omitempty"`
}

// actor does one kind of work, with a client of its own.
type actor struct {
	name, program string
	client        *clientv3.Client
	// The parent of all its contexts, which may require a leader.
	ctx context.Context
	// The last target that its stream has reached.
	reached uint64
}

func main() {
	plain, withLeader := context.Background(), clientv3.WithRequireLeader(context.Background())
	currentOrders.Store(readOrders())
	var actors []*actor
	start := func(name string, ctx context.Context, work func(*actor)) {
		actor := &actor{name: name, program: os.Args[1], client: connect(), ctx: ctx}
		actors = append(actors, actor)
		go work(actor)
	}
	for suffix, ctx := range map[string]context.Context{"": plain, "-hasleader": withLeader} {
		start("writer"+suffix, ctx, (*actor).write)
		start("watcher"+suffix, ctx, (*actor).watchFromRevision)
		start("newcomer"+suffix, ctx, (*actor).watchFromNow)
		start("holder"+suffix, ctx, (*actor).holdLock)
	}
	start("reader", plain, (*actor).readStale)
	start("renewer", plain, (*actor).renew)
	for range time.Tick(pause) {
		next := readOrders()
		if !slices.Equal(currentOrders.Swap(next).Endpoints, next.Endpoints) {
			for _, actor := range actors {
				actor.client.SetEndpoints(next.Endpoints...)
			}
		}
	}
}

func connect() *clientv3.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(read("app/ca.pem"))
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   currentOrders.Load().Endpoints,
		TLS:         &tls.Config{RootCAs: roots},
		Username:    "app",
		Password:    strings.TrimSpace(string(read("app/token"))),
		DialTimeout: callTimeout,
		// With gRPC's growing pauses, a client would mostly find a returning member after it has caught up.
		DialOptions: []grpc.DialOption{grpc.WithBackoffMaxDelay(pause)},
	})
	if err != nil {
		log.Fatalf("cannot log in: %v", err)
	}
	return client
}

func readOrders() *orders {
	var result orders
	if err := json.Unmarshal(read("orders.json"), &result); err != nil {
		log.Fatalf("cannot decode orders.json: %v", err)
	}
	return &result
}

func read(name string) []byte {
	content, err := os.ReadFile(name)
	if err != nil {
		log.Fatal(err)
	}
	return content
}

// now reads the clock of Python's time.monotonic, in seconds.
func now() float64 {
	var moment unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &moment); err != nil {
		log.Fatalf("cannot read the clock: %v", err)
	}
	return float64(moment.Nano()) / 1e9
}

// report prints the record in one write, which the lines of other actors cannot interrupt.
func (a *actor) report(line record, err error) {
	line.Actor, line.Ended = a.name, now()
	if err != nil {
		line.Error = err.Error()
	}
	if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
		log.Fatalf("cannot print: %v", err)
	}
}

// call runs and reports a call, which may fill in its record. It returns whether the call has succeeded.
func (a *actor) call(name string, run func(context.Context, *record) error) bool {
	ctx, cancel := context.WithTimeout(a.ctx, callTimeout)
	defer cancel()
	line := record{Call: name, Began: now()}
	err := run(ctx, &line)
	a.report(line, err)
	return err == nil
}

// mustMove says whether a stream at this member has to be opened again, because it has not yet been at the target.
func (a *actor) mustMove(member uint64) bool {
	target := currentOrders.Load().Target
	if member == target && a.reached != target {
		a.reached = target
		a.report(record{Call: "attached", Began: now(), Member: member}, nil)
	}
	return a.reached != target
}
