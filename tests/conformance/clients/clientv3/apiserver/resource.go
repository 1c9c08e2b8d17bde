// Package apiserver has the requests that a Kubernetes API server sends for one resource, for the programs of
// `lockstep-bench`. A wrong answer of the server ends the program.
package apiserver

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	PageKeys = 500
	workers  = 100
)

// Objects describes the keys and values of a resource.
type Objects struct {
	Prefix    string
	Keys      int
	Templates []Template
	// Kubernetes up to 1.37 reads the key if an update fails, and watches with previous values.
	Before138 bool
}

// Template is what some objects have in common. `tests/bench/src/kubernetes/objects` draws it.
type Template struct {
	Key  string
	Text []byte
	// The bytes that are drawn anew for each object, or for each version.
	Runs []struct {
		At, Length int
		Alphabet   []byte
		Seed       uint64
		OfVersion  bool
	}
}

// Resource remembers the revision of each object, so only one request for an object may be outstanding.
type Resource struct {
	Objects
	revisions []int64
	watches   int64
	// The number of events that the watches have yet to receive.
	awaited atomic.Int64
}

var ctx = context.Background()

func NewResource(objects Objects) *Resource {
	return &Resource{Objects: objects, revisions: make([]int64, objects.Keys)}
}

func (r *Resource) Key(number int) string {
	return fmt.Sprintf("%s%s%08x", r.Prefix, r.Templates[number%len(r.Templates)].Key, uint32(number)*0x9e3779b1)
}

// Value returns a new version of an object.
func (r *Resource) Value(number int) string {
	template, version := r.Templates[number%len(r.Templates)], rand.Uint64()
	value := slices.Clone(template.Text)
	for _, run := range template.Runs {
		random := rand.NewPCG(run.Seed, uint64(number))
		if run.OfVersion {
			random.Seed(run.Seed, version)
		}
		for at := run.At; at < run.At+run.Length; at++ {
			value[at] = run.Alphabet[(random.Uint64()>>56)*uint64(len(run.Alphabet))>>8]
		}
	}
	return string(value)
}

// Put creates or updates an object, in a transaction that is guarded by its revision.
func (r *Resource) Put(client *clientv3.Client, number int, value string) {
	key, revision := r.Key(number), r.revisions[number]
	txn := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision))
	txn = txn.Then(clientv3.OpPut(key, value))
	if r.Before138 && revision > 0 {
		txn = txn.Else(clientv3.OpGet(key))
	}
	r.awaited.Add(r.watches)
	answer, err := txn.Commit()
	Check(err)
	if !answer.Succeeded {
		log.Fatalf("%s is not at revision %d", key, revision)
	}
	r.revisions[number] = answer.Header.Revision
}

func (r *Resource) PutAll(client *clientv3.Client) {
	InParallel(r.Keys, func(number int) { r.Put(client, number, r.Value(number)) })
	r.AwaitEvents()
}

func (r *Resource) Get(client *clientv3.Client, number int) {
	answer, err := client.Get(ctx, r.Key(number))
	Check(err)
	if len(answer.Kvs) != 1 || answer.Kvs[0].ModRevision != r.revisions[number] {
		log.Fatalf("a read of %s does not return its last write", r.Key(number))
	}
}

// List reads all objects in pages of `limit`, or at once if that is 0. It reports the latency of each page.
func (r *Resource) List(client *clientv3.Client, limit int64, onPage func(time.Duration)) {
	from, end, listed, revision := r.Prefix, clientv3.GetPrefixRangeEnd(r.Prefix), 0, int64(0)
	for more := true; more; {
		options := []clientv3.OpOption{clientv3.WithRange(end), clientv3.WithLimit(limit), clientv3.WithRev(revision)}
		sent := time.Now()
		page, err := client.Get(ctx, from, options...)
		Check(err)
		onPage(time.Since(sent))
		if revision == 0 {
			revision = page.Header.Revision
		}
		listed += len(page.Kvs)
		if more = page.More; more {
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		}
	}
	if listed != r.Keys {
		log.Fatalf("a list has %d of %d objects", listed, r.Keys)
	}
}

// Revision returns that of the last write.
func (r *Resource) Revision() int64 {
	return slices.Max(r.revisions)
}

// Watch opens a stream for the events after revision `seen`, and reports the key of each. Without a first revision, a
// member that has not applied the last put yet would send its event, too.
func (r *Resource) Watch(client *clientv3.Client, seen int64, onEvent func(key []byte)) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCreatedNotify(), clientv3.WithProgressNotify()}
	options = append(options, clientv3.WithRev(seen+1))
	if r.Before138 {
		options = append(options, clientv3.WithPrevKV())
	}
	responses := clientv3.NewWatcher(client).Watch(clientv3.WithRequireLeader(ctx), r.Prefix, options...)
	created := <-responses
	Check(created.Err())
	r.watches++
	go func() {
		for response := range responses {
			Check(response.Err())
			if response.IsProgressNotify() {
				seen = max(seen, response.Header.Revision)
			}
			for _, event := range response.Events {
				if event.Kv.ModRevision <= seen {
					log.Fatalf("the event of revision %d comes after revision %d", event.Kv.ModRevision, seen)
				}
				if r.Before138 && event.IsModify() && event.PrevKv == nil {
					log.Fatalf("the event of revision %d lacks the previous value", event.Kv.ModRevision)
				}
				seen = event.Kv.ModRevision
				onEvent(event.Kv.Key)
			}
			r.awaited.Add(-int64(len(response.Events)))
		}
		log.Fatalf("the watch of %s has ended", r.Prefix)
	}()
}

// AwaitEvents waits until each watch has received exactly one event for each write.
func (r *Resource) AwaitEvents() {
	for deadline := time.Now().Add(time.Minute); r.awaited.Load() != 0; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatalf("the watches of %s miss %d events", r.Prefix, r.awaited.Load())
		}
	}
}

func InParallel(count int, request func(int)) {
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

func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
