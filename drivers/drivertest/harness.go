package drivertest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Harness adapts a pool driver to Conformance and Sweep.
type Harness struct {
	// New creates fresh storage, and returns a function that removes it. New is called
	// concurrently.
	New func(t *testing.T) (s Storage, remove func())
	// Data writes and fingerprints the contents of replicas. Its type selects the replica format:
	// Tree for file shares, Disk for volumes.
	Data Data
	// Pretends is set for simulated storage, which cannot really reject writes. The suite then does
	// not check that a sealed replica is read-only.
	Pretends bool
	// Patience is the timeout of each conformance test and of each run of a crash sweep. The
	// default is ample for a dedicated machine.
	Patience time.Duration
	// Every is the sampling interval: a sweep tests one in this many crash points, chosen by its
	// seed. With 0, CrashSweep uses its default and Sweep tests all points.
	Every int
	// Clauses restricts Conformance to the clauses whose names start with one of these prefixes. If
	// it is empty, all clauses run.
	Clauses []string
}

// Storage is the backing store of a pool under test. It outlives the pool, as a disk outlives a
// process.
type Storage interface {
	// Open opens a pool on the storage. The pool must make every change to the storage through
	// step.
	Open(ctx context.Context, step Step) (drivers.Pool, error)
	// Close closes a pool without any cleanup, as if its process had exited.
	Close(p drivers.Pool) error
	// Plant creates an unmanaged object, one without Cairn's ownership mark, and returns its root.
	Plant(name string) (root string, err error)
	// Survey inspects the storage directly, bypassing the pool. foreign maps the names of unmanaged
	// objects to their roots. debris lists garbage: entries that belong neither to an unmanaged
	// object nor to one of the given replicas.
	Survey(objects []drivers.Object) (foreign map[string]string, debris []string, err error)
	// Break makes the storage unavailable, like an unmounted disk or a suspended pool, until repair
	// is called.
	Break() (repair func() error, err error)
}

// SnapshotPlanter must be implemented by the Storage of a pool that can adopt snapshots.
type SnapshotPlanter interface {
	// PlantSnapshot takes a snapshot without Cairn's ownership mark. Survey lists it as foreign
	// under the name "replica@name".
	PlantSnapshot(id cairn.ReplicaID, name string) error
}

// Step is a fault injection hook around each change to the storage. It calls do, or returns an
// error instead. It may be called concurrently.
type Step func(name string, do func() error) error

// Data writes and fingerprints the contents of a replica.
type Data interface {
	// Fill replaces the contents of root with data derived deterministically from seed.
	Fill(root, seed string) error
	// Fingerprint returns a string that is equal for equal contents, and differs if any detail that
	// a copy must preserve differs.
	Fingerprint(root string) (string, error)
}

// Volumes is the Data of block volumes (cairn.FormatBlock). Its fingerprints do not depend on the
// volume's size.
type Volumes interface {
	Data
	// Size returns the volume's logical size and its allocated bytes, which exclude holes. For a
	// block device, allocated is 0.
	Size(root string) (size, allocated int64, err error)
}

// replicaFormat returns the format of the replicas that hold d.
func replicaFormat(d Data) cairn.Format {
	if _, ok := d.(Volumes); ok {
		return cairn.FormatBlock
	}
	return cairn.FormatFiles
}

// Observation is the externally visible state of a pool and its storage.
type Observation struct {
	Objects []drivers.Object
	// Prints holds the fingerprint of every readable object, keyed by "replica", "replica@snapshot"
	// or "foreign/name". A volume's fingerprint starts with its size.
	Prints map[string]string
	Debris []string
}

// Observe lists and fingerprints everything on the pool, including unmanaged objects. It returns an
// error if a volume's actual size differs from the size that its replica reports.
func Observe(ctx context.Context, p drivers.Pool, s Storage, d Data) (Observation, error) {
	o := Observation{Prints: make(map[string]string)}
	var err error
	if o.Objects, err = p.List(ctx); err != nil {
		return o, fmt.Errorf("list: %w", err)
	}
	roots, remove, err := readableRoots(ctx, p, o.Objects)
	defer remove()
	if err != nil {
		return o, err
	}
	foreign, debris, err := s.Survey(o.Objects)
	if err != nil {
		return o, fmt.Errorf("survey: %w", err)
	}
	o.Debris = debris
	for name, root := range foreign {
		roots["foreign/"+name] = root
	}
	for name, root := range roots {
		if o.Prints[name], err = fingerprintWithSize(d, root); err != nil {
			return o, fmt.Errorf("%s exists but cannot be read: %w", name, err)
		}
	}
	for _, object := range o.Objects {
		if sum := o.Prints[string(object.ID)]; object.Ready && replicaFormat(d) == cairn.FormatBlock && !strings.HasPrefix(sum, sizePrefix(object.Size)) {
			return o, fmt.Errorf("%s reports size %d, but its volume has a different size: %s", object.ID, object.Size, sum)
		}
	}
	return o, nil
}

func fingerprintWithSize(d Data, root string) (string, error) {
	sum, err := d.Fingerprint(root)
	volumes, ok := d.(Volumes)
	if err != nil || !ok {
		return sum, err
	}
	size, _, err := volumes.Size(root)
	return sizePrefix(size) + sum, err
}

// sizePrefix returns the prefix of the fingerprint of a volume with the given size.
func sizePrefix(size int64) string { return fmt.Sprintf("%d bytes: ", size) }

// String formats the observation without root paths, with one line per object, fingerprint and
// piece of debris.
func (o Observation) String() string {
	var b strings.Builder
	for _, object := range o.Objects {
		fmt.Fprintf(&b, "%s epoch=%d size=%d ready=%t sealed=%t source=%q reverted=%q", object.ID, object.Epoch, object.Size, object.Ready, object.Sealed, object.Source, object.Reverted)
		for _, snap := range object.Snapshots {
			fmt.Fprintf(&b, " snapshot=%s,%t", snap.ID, snap.Ready)
		}
		b.WriteByte('\n')
	}
	for _, name := range slices.Sorted(maps.Keys(o.Prints)) {
		fmt.Fprintf(&b, "%s holds %s\n", name, shortHash(o.Prints[name]))
	}
	for _, piece := range o.Debris {
		fmt.Fprintf(&b, "debris: %s\n", piece)
	}
	return b.String()
}

// withRevertedFieldsCleared returns a copy of the observation with every Object.Reverted cleared.
func (o Observation) withRevertedFieldsCleared() Observation {
	o.Objects = slices.Clone(o.Objects)
	for i := range o.Objects {
		o.Objects[i].Reverted = ""
	}
	return o
}

// findObject returns the observed replica with the given ID, or the zero Object.
func (o Observation) findObject(id cairn.ReplicaID) drivers.Object {
	for _, object := range o.Objects {
		if object.ID == id {
			return object
		}
	}
	return drivers.Object{}
}

// errCrashed is the error of every step after the simulated crash.
var errCrashed = errors.New("simulated process crash")

// crasher simulates a process crash before or after a chosen step. After the crash all steps fail,
// so not even cleanup code can change the storage.
type crasher struct {
	at    int  // 1-based number of the step to crash at; 0 for no crash
	after bool // crash after that step instead of before it

	mu      sync.Mutex
	names   []string
	crashed bool
}

func (c *crasher) runStepOrCrash(name string, do func() error) error {
	last, err := c.countStepOrCrash(name)
	if err != nil {
		return err
	}
	err = do()
	if last {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.crashed = true
		return errCrashed
	}
	return err
}

func (c *crasher) countStepOrCrash(name string) (last bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.crashed {
		return false, errCrashed
	}
	c.names = append(c.names, name)
	last = len(c.names) == c.at
	if last && !c.after {
		c.crashed = true
		return false, errCrashed
	}
	return last, nil
}

// runStepWithoutFaults is a Step hook that injects no faults.
func runStepWithoutFaults(_ string, do func() error) error { return do() }
