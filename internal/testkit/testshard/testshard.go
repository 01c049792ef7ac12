// Package testshard divides the cases of a long test among several runs.
package testshard

import (
	"fmt"
	"os"
	"testing"
)

// A Shard is one of Count disjoint parts of a list of cases. Index counts from 0.
type Shard struct{ Index, Count int }

// Get returns the shard that CAIRN_SHARD names, such as 2/3 for the second of three. If the
// variable is empty, the shard has all cases.
func Get(t testing.TB) Shard {
	t.Helper()
	s, err := parse(os.Getenv("CAIRN_SHARD"))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func parse(text string) (Shard, error) {
	if text == "" {
		return Shard{0, 1}, nil
	}
	var number, count int
	if _, err := fmt.Sscanf(text, "%d/%d\n", &number, &count); err != nil || number < 1 || number > count {
		return Shard{}, fmt.Errorf("CAIRN_SHARD=%q: want a part and the number of parts, such as 2/3", text)
	}
	return Shard{number - 1, count}, nil
}

// Has reports whether case i belongs to the shard.
func (s Shard) Has(i int) bool { return i%s.Count == s.Index }

// Select returns the cases of the current shard. Every run must pass the same list.
func Select[T any](t testing.TB, cases []T) (selected []T) {
	t.Helper()
	shard := Get(t)
	for i, c := range cases {
		if shard.Has(i) {
			selected = append(selected, c)
		}
	}
	return selected
}
