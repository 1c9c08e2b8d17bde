// Judges histories from `lockstep-sim explain --export` with Porcupine, and prints Ok, Illegal or Unknown for each:
//
//	go run -C sim/porcupine . "$PWD/out/porcupine.jsonl"
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// The empty value, null in the file, stands for a key that does not exist.
type values = map[string]string

// A txn without an answer has no Return. It writes only if the keys are as in Reads.
type txn struct {
	Call, Revision int64
	Return         *int64
	Reads, Writes  values
}

var store = porcupine.Model{
	Partition: byConnectedKeys,
	Init:      func() any { return values{} },
	Equal:     func(a, b any) bool { return maps.Equal(a.(values), b.(values)) },
	Step: func(state, input, _ any) (bool, any) {
		t := input.(txn)
		for key, value := range t.Reads {
			if state.(values)[key] != value {
				return t.Return == nil, state
			}
		}
		next := maps.Clone(state.(values))
		maps.Copy(next, t.Writes)
		return true, next
	},
}

// Revisions order the answered txns: a write comes before the reads of its revision. Real time must allow that order.
func fitsRevisions(answered []porcupine.Operation) bool {
	rank := func(t txn) int64 { return 2*t.Revision - int64(min(len(t.Writes), 1)) }
	// Reads of one revision stay in the order of their calls, which real time always allows.
	slices.SortStableFunc(answered, func(a, b porcupine.Operation) int {
		return cmp.Compare(rank(a.Input.(txn)), rank(b.Input.(txn)))
	})
	for at := range answered {
		answered[at].Output = at
	}
	return porcupine.CheckOperations(porcupine.Model{
		Init: func() any { return 0 },
		Step: func(state, input, output any) (bool, any) {
			t, at := input.(txn), state.(int)
			isRepeated := len(t.Writes) > 0 && at > 0 && rank(answered[at-1].Input.(txn)) == rank(t)
			return output == at && !isRepeated, at + 1
		},
	}, answered)
}

func byConnectedKeys(history []porcupine.Operation) (groups [][]porcupine.Operation) {
	parents := values{}
	root := func(key string) string {
		for parents[key] != "" {
			key = parents[key]
		}
		return key
	}
	roots := make([]string, len(history))
	for at, operation := range history {
		for _, keys := range []values{operation.Input.(txn).Reads, operation.Input.(txn).Writes} {
			for key := range keys {
				if roots[at] == "" {
					roots[at] = root(key)
				} else if root(key) != roots[at] {
					parents[root(key)] = roots[at]
				}
			}
		}
	}
	byRoot := map[string][]porcupine.Operation{}
	for at, operation := range history {
		byRoot[root(roots[at])] = append(byRoot[root(roots[at])], operation)
	}
	for _, group := range byRoot {
		groups = append(groups, group)
	}
	return groups
}

func judge(path string) porcupine.CheckResult {
	file, err := os.Open(path)
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()
	var all, answered []porcupine.Operation
	for lines := json.NewDecoder(file); lines.More(); {
		var t txn
		if err := lines.Decode(&t); err != nil {
			log.Fatalf("%s: %v", path, err)
		}
		operation := porcupine.Operation{Input: t, Call: t.Call, Return: math.MaxInt64}
		if t.Return != nil {
			operation.Return = *t.Return
			answered = append(answered, operation)
		}
		all = append(all, operation)
	}
	if len(answered) == 0 {
		return porcupine.Ok
	}
	if !fitsRevisions(answered) {
		return porcupine.Illegal
	}
	return porcupine.CheckOperationsTimeout(store, all, time.Minute)
}

func main() {
	for _, path := range os.Args[1:] {
		fmt.Println(judge(path))
	}
}
