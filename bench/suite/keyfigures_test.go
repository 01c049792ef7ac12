package suite

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
)

const (
	keyFiguresFile = "../../docs/performance.md"
	minKeyRounds   = 3
	// lostReplica is in the detail of a row whose system had less to write in a round.
	lostReplica = "without a replica"
)

// keyTitles returns the titles of the key figures, in order. They are the figures by which people
// choose storage, so they must include the unfavorable ones.
func keyTitles() []string {
	const volume, againstCeph = "synchronous volume, ", ", pools on XFS: rate against Ceph RBD"
	return []string{
		volume + "4 KiB write with flush, depth 1" + againstCeph,
		volume + "4 KiB write, depth 32, with a flush for each 32" + againstCeph,
		volume + "4 KiB write with flush all over an empty 60 GiB, depth 1" + againstCeph,
		volume + "1 MiB write, depth 4" + againstCeph,
		volume + "4 KiB read from the page cache, depth 32" + againstCeph,
		volume + "pgbench on ext4, with a snapshot each minute" + againstCeph,
		"synchronous volume on a slow network, 4 KiB write with flush, depth 1: rate against two round trips",
		"synchronous volume on a slow network, 1 MiB write, depth 4: rate against the link",
		volume + "durable 4 KiB writes beside a rebuild: rate against three replicas in sync",
		volume + "longest write while the primary is killed",
		mirroredShareRow + "creating durable files of 4 KiB, 1 writer, pools on XFS: rate against CephFS",
		"mirrored SMB share, copying a tree with files of 16 KiB, pools on XFS: rate against a plain Samba",
	}
}

const keyFiguresFormat = `# Performance

These figures come from one run of ` + "`bench/key-figures`" + `, on %d cores of %s, with %s. All servers and clients share that machine and its disk.
Each volume and share has three replicas. A result is the median of at least three rounds, and a rate above 1 × means that Cairn is faster than what the row compares it with.

` + tableHeader + `%s
The slow network delays each message between nodes by 1 ms. In all other rows, a round trip is almost free.

## What decides the speed

- **The network.** A write and a flush each take one round trip to the mirrors, and a write with FUA takes one in all. A read takes none.
- **The pool.** Use [XFS](drivers/README.md#which-pool) for mirrored volumes and shares.
- **Snapshots.** On ext4 without mirrors, the first write to a block after a snapshot can be more than ten times slower than usual.

See the [further results](../bench/results.md), [how each row is measured](../bench/README.md), and [how far a cluster grows](scale.md).
`

// renderKeyFigures returns an error unless this run has a valid measurement of each key figure.
func (r *report) renderKeyFigures(processor string) (string, error) {
	var lines strings.Builder
	for _, title := range keyTitles() {
		switch i := slices.IndexFunc(r.rows, func(one row) bool { return one.title == title }); {
		case i < 0:
			return "", fmt.Errorf("%s: was not measured", title)
		case len(r.rows[i].figures) < minKeyRounds:
			return "", fmt.Errorf("%s: has fewer than %d rounds", title, minKeyRounds)
		case strings.Contains(r.rows[i].detail, lostReplica):
			return "", fmt.Errorf("%s: has a round %s", title, lostReplica)
		default:
			fmt.Fprintln(&lines, r.rows[i].pageLine())
		}
	}
	return fmt.Sprintf(keyFiguresFormat, runtime.NumCPU(), processor, runtime.Version(), &lines), nil
}

func TestKeyFigures(t *testing.T) {
	for name, c := range map[string]struct {
		spoil func(*row)
		want  string
	}{
		"complete":     {func(*row) {}, "<nil>"},
		"missing":      {func(one *row) { one.title = "gets" }, "was not measured"},
		"two rounds":   {func(one *row) { one.figures = one.figures[:2] }, "has fewer than 3 rounds"},
		"lost replica": {func(one *row) { one.detail = "Cairn ended round 2 " + lostReplica }, "has a round without a replica"},
	} {
		t.Run(name, func(t *testing.T) {
			r := &report{}
			for _, title := range keyTitles() {
				r.rows = append(r.rows, row{title: title, figures: []float64{1, 2, 3}})
			}
			c.spoil(&r.rows[1])
			if _, err := r.renderKeyFigures("any"); !strings.HasSuffix(fmt.Sprint(err), c.want) {
				t.Errorf("got %v, want %s", err, c.want)
			}
		})
	}
}
