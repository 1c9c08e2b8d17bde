// Sends the loads of `lockstep-bench kubernetes` through etcd's Go client, as an API server does: one client for all
// endpoints, which decides how requests are batched.
//
// The first line of standard input is a plan in JSON. Each further line names a step, and is answered with an empty line
// when the step has ended. A wrong answer of the server ends the program.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	workers       = 100
	pageKeys      = 500
	warmUpSeconds = 8
	quietWatches  = 70
	quietPause    = 100 * time.Millisecond
)

type plan struct {
	Endpoints []string
	Prefix    string
	Keys      int
	// In a template, # stands for a digit of the object, and ~ for a digit of its version.
	Templates []string
	Encrypted bool
	// Kubernetes up to 1.37 reads the key if an update fails, and watches with previous values.
	Before138 bool
	Reads     int
	Seconds   int
}

type load struct {
	plan
	client    *clientv3.Client
	revisions []int64
	watches   int64
	// The number of events that the watches have yet to receive.
	awaited atomic.Int64
}

var ctx = context.Background()

func main() {
	log.SetFlags(0)
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<26)
	lines.Scan()
	var l load
	check(json.Unmarshal(lines.Bytes(), &l.plan))
	client, err := clientv3.New(clientv3.Config{Endpoints: l.Endpoints, Logger: zap.NewNop()})
	check(err)
	l.client, l.revisions = client, make([]int64, l.Keys)
	steps := map[string]func(){
		"put":          func() { inParallel(l.Keys, l.put); l.awaitEvents() },
		"watch":        func() { l.watches++; l.watch(l.Prefix) },
		"watch-others": l.watchOthers,
		"list":         l.list,
		"get":          func() { inParallel(l.Reads, func(int) { l.get(rand.IntN(l.Keys)) }) },
		"warm-up":      func() { l.trickle(warmUpSeconds) },
		"trickle":      func() { l.trickle(l.Seconds) },
	}
	for lines.Scan() {
		steps[lines.Text()]()
		fmt.Println()
	}
}

func (l *load) key(number int) string {
	return fmt.Sprintf("%steam-%03d/app-%016x", l.Prefix, number%len(l.Templates), uint64(number)*0x9e3779b97f4a7c15)
}

func (l *load) value(number int) string {
	value := []byte(l.Templates[number%len(l.Templates)])
	ofObject := rand.NewPCG(uint64(number), 0)
	for at, mark := range value {
		switch {
		case l.Encrypted:
			value[at] = byte(rand.Uint32())
		case mark == '#':
			value[at] = "0123456789abcdef"[ofObject.Uint64()%16]
		case mark == '~':
			value[at] = "0123456789abcdef"[rand.IntN(16)]
		}
	}
	return string(value)
}

func (l *load) put(number int) {
	key, revision := l.key(number), l.revisions[number]
	txn := l.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision))
	txn = txn.Then(clientv3.OpPut(key, l.value(number)))
	if l.Before138 && revision > 0 {
		txn = txn.Else(clientv3.OpGet(key))
	}
	l.awaited.Add(l.watches)
	answer, err := txn.Commit()
	check(err)
	if !answer.Succeeded {
		log.Fatalf("%s is not at revision %d", key, revision)
	}
	l.revisions[number] = answer.Header.Revision
}

func (l *load) get(number int) {
	answer, err := l.client.Get(ctx, l.key(number))
	check(err)
	if len(answer.Kvs) != 1 || answer.Kvs[0].ModRevision != l.revisions[number] {
		log.Fatalf("a read of %s does not return its last write", l.key(number))
	}
}

func (l *load) list() {
	from, end, listed, revision := l.Prefix, clientv3.GetPrefixRangeEnd(l.Prefix), 0, int64(0)
	for more := true; more; {
		page, err := l.client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		check(err)
		if revision == 0 {
			revision = page.Header.Revision
		}
		listed += len(page.Kvs)
		if more = page.More; more {
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		}
	}
	if listed != l.Keys {
		log.Fatalf("a list has %d of %d objects", listed, l.Keys)
	}
}

// Like an API server, opens a stream for each watch, and names its first revision. Without one, a member that has not
// applied the last put yet would send its event, too.
func (l *load) watch(prefix string) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCreatedNotify(), clientv3.WithProgressNotify()}
	seen := slices.Max(l.revisions)
	options = append(options, clientv3.WithRev(seen+1))
	if l.Before138 {
		options = append(options, clientv3.WithPrevKV())
	}
	responses := clientv3.NewWatcher(l.client).Watch(clientv3.WithRequireLeader(ctx), prefix, options...)
	<-responses
	go func() {
		for response := range responses {
			check(response.Err())
			for _, event := range response.Events {
				if event.Kv.ModRevision <= seen {
					log.Fatalf("the event of revision %d comes after revision %d", event.Kv.ModRevision, seen)
				}
				seen = event.Kv.ModRevision
			}
			l.awaited.Add(-int64(len(response.Events)))
		}
		log.Fatalf("the watch of %s has ended", prefix)
	}()
}

func (l *load) watchOthers() {
	for resource := l.watches; resource < quietWatches; resource++ {
		l.watch(fmt.Sprintf("/registry/resource-%d/", resource))
	}
}

// Sends ten updates and ten reads a second, which never meet.
func (l *load) trickle(seconds int) {
	ticks := time.Tick(quietPause / 2)
	for nth := range int(time.Duration(seconds) * time.Second / quietPause) {
		<-ticks
		l.put(nth % l.Keys)
		<-ticks
		l.get(rand.IntN(l.Keys))
	}
	l.awaitEvents()
}

func (l *load) awaitEvents() {
	for deadline := time.Now().Add(time.Minute); l.awaited.Load() != 0; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatalf("the watches miss %d events", l.awaited.Load())
		}
	}
}

func inParallel(count int, request func(int)) {
	var group sync.WaitGroup
	for first := range workers {
		group.Go(func() {
			for number := first; number < count; number += workers {
				request(number)
			}
		})
	}
	group.Wait()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
