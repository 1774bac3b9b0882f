// The actors that write, read and watch keys.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const dataPrefix = "/app/data/"

type event struct {
	Revision int64  `json:"revision"`
	Key      string `json:"key"`
	Value    string `json:"value"`
}

// write puts each key once, with the key as its value.
func (a *actor) write() {
	for number := 0; ; number++ {
		a.call("put", func(ctx context.Context, line *record) error {
			line.Key = fmt.Sprintf("%s%s/%s/%d", dataPrefix, a.program, a.name, number)
			reply, err := a.client.Put(ctx, line.Key, line.Key)
			if err == nil {
				line.Revision = reply.Header.Revision
			}
			return err
		})
		time.Sleep(pause)
	}
}

func (a *actor) readStale() {
	for {
		a.call("stale read", func(ctx context.Context, line *record) error {
			reply, err := a.client.Get(ctx, dataPrefix, clientv3.WithSerializable())
			if err == nil {
				line.Member, line.Revision = reply.Header.MemberId, reply.Header.Revision
			}
			return err
		})
		time.Sleep(pause)
	}
}

// watchFromRevision follows all changes from the first revision on. It opens its watch again to move it to the target,
// and after an error. The library resumes it in all other cases.
func (a *actor) watchFromRevision() {
	next := int64(1)
	for {
		a.watch(next, func(response clientv3.WatchResponse) bool {
			if count := len(response.Events); count > 0 {
				next = response.Events[count-1].Kv.ModRevision + 1
			}
			return a.mustMove(response.Header.MemberId)
		})
		time.Sleep(pause)
	}
}

// watchFromNow opens one watch without a revision after the other, and closes each after its first events.
func (a *actor) watchFromNow() {
	for {
		a.watch(0, func(response clientv3.WatchResponse) bool { return len(response.Events) > 0 })
		time.Sleep(pause)
	}
}

// watch reports the responses of a watch until one is the last that the caller wants, or until the watch fails.
func (a *actor) watch(revision int64, isLast func(clientv3.WatchResponse) bool) {
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	began := now()
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithCreatedNotify()}
	err := errors.New("the library has closed the watch")
	for response := range a.client.Watch(ctx, dataPrefix, options...) {
		if response.Err() != nil {
			err = response.Err()
			break
		}
		line := record{Call: "events", Began: now(), Member: response.Header.MemberId, Revision: response.Header.Revision}
		if response.Created {
			line.Call, line.Began = "created", began
		}
		for _, change := range response.Events {
			line.Events = append(line.Events, event{change.Kv.ModRevision, string(change.Kv.Key), string(change.Kv.Value)})
		}
		a.report(line, nil)
		if isLast(response) {
			return
		}
	}
	a.report(record{Call: "watch", Began: now()}, err)
}
