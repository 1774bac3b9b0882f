// The actors that hold locks and renew leases.

package main

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// The default of a session. It has to outlast a member's absence, because the client 3.4 logs in before each stream,
// and waits for the first of its endpoints to do so.
const leaseSeconds = 60

// holdLock takes turns at the program's lock. It keeps its session until a call fails. Such a call may still take
// effect, so the session's key cannot be used again.
func (a *actor) holdLock() {
	for {
		if lease, isGranted := a.grant(); isGranted {
			a.holdInSession(lease)
			a.revoke(lease)
		}
		time.Sleep(pause)
	}
}

func (a *actor) holdInSession(lease clientv3.LeaseID) {
	session, err := concurrency.NewSession(a.client, concurrency.WithLease(lease), concurrency.WithContext(a.ctx))
	if err != nil {
		a.report(record{Call: "session", Began: now()}, err)
		return
	}
	defer session.Orphan()
	mutex := concurrency.NewMutex(session, "/app/locks/"+a.program)
	lock := func(ctx context.Context, _ *record) error { return mutex.Lock(ctx) }
	unlock := func(ctx context.Context, _ *record) error { return mutex.Unlock(ctx) }
	for a.call("lock", lock) {
		began := now()
		select {
		case <-session.Done():
			a.report(record{Call: "session", Began: now()}, errors.New("the session has ended"))
			return
		case <-time.After(pause):
		}
		a.report(record{Call: "hold", Began: began}, nil)
		if !a.call("unlock", unlock) {
			return
		}
	}
}

// renew shows that a long-lived stream of renewals is answered. A session's renewals are 20 s apart, but a new lease is
// renewed at once. So it sends one new lease after the other through the same stream.
func (a *actor) renew() {
	stream := clientv3.NewLease(a.client)
	for {
		if lease, isGranted := a.grant(); isGranted {
			// Other calls between the attempts could make the library's rotation skip the target each time.
			for {
				if member, isRenewed := a.renewOnce(stream, lease); !isRenewed || !a.mustMove(member) {
					break
				}
				stream.Close()
				time.Sleep(pause)
				stream = clientv3.NewLease(a.client)
			}
			a.revoke(lease)
		}
		time.Sleep(pause)
	}
}

func (a *actor) renewOnce(stream clientv3.Lease, lease clientv3.LeaseID) (member uint64, isRenewed bool) {
	isRenewed = a.call("renewal", func(ctx context.Context, line *record) error {
		renewals, err := stream.KeepAlive(ctx, lease)
		if err != nil {
			return err
		}
		renewal := <-renewals
		if renewal == nil {
			return errors.New("the lease has expired, or its renewal was not answered")
		}
		member, line.Member = renewal.MemberId, renewal.MemberId
		return nil
	})
	return member, isRenewed
}

func (a *actor) grant() (lease clientv3.LeaseID, isGranted bool) {
	isGranted = a.call("grant", func(ctx context.Context, _ *record) error {
		reply, err := a.client.Grant(ctx, leaseSeconds)
		if err == nil {
			lease = reply.ID
		}
		return err
	})
	return lease, isGranted
}

// revoke needs no second attempt, because the library repeats it whenever a member is unavailable.
func (a *actor) revoke(lease clientv3.LeaseID) {
	a.call("revoke", func(ctx context.Context, _ *record) error {
		_, err := a.client.Revoke(ctx, lease)
		return err
	})
}
