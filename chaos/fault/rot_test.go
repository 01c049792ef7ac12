package fault

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

func TestRotCausesEveryKindOfDamage(t *testing.T) {
	filled := func(b byte) []byte { return bytes.Repeat([]byte{b}, rotBlockSize) }
	data := slices.Concat(filled(9), filled(1), filled(2), filled(0))
	file := rotFile{start: rotBlockSize, count: 1, earlier: slices.Concat(filled(8), filled(3), filled(2))}
	names := map[string]string{string(filled(0)): "zeroed", string(filled(1)): "misplaced", string(filled(2)): "misplaced", string(filled(3)): "stale"}
	seen, random := map[string]bool{}, rand.New(rand.NewPCG(1, 1))
	for range 200 {
		for at, block := range file.chooseDamage(data, random) {
			if at != rotBlockSize && at != 2*rotBlockSize || bytes.HasPrefix(data[at:], block) {
				t.Fatalf("block at %d: is the header, a hole or unchanged", at)
			}
			seen[names[string(block)]] = true // A flipped bit has no name.
		}
	}
	if len(seen) != 4 {
		t.Errorf("kinds of damage = %v, want four", seen)
	}
}

func TestRotIsChosenOnlyByName(t *testing.T) {
	for name, c := range map[string]struct {
		names, versions []string
		want            bool
	}{
		"named":           {names: []string{Rot}, want: true},
		"all faults":      {},
		"earlier release": {names: []string{Rot}, versions: []string{"old", "new"}},
	} {
		chosen, _ := (&World{Cluster: &local.Cluster{}, Disks: &Disks{hasMirrors: true}, Versions: c.versions}).Choose(c.names)
		if got := slices.ContainsFunc(chosen, func(f Fault) bool { return f.Name == Rot }); got != c.want {
			t.Errorf("%s: chosen = %t, want %t", name, got, c.want)
		}
	}
}
