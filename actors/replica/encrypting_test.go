package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/crypt"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// The last MiB of the volume is never written.
const encryptedDataSize, encryptedVolumeSize = 3 * mib, 4 * mib

// encryptingFleet encrypts a volume with the snapshot "old" under a host, and can crash a node.
type encryptingFleet struct {
	*cloneFleet
	secret   []byte
	old      []byte
	primary  atomic.Pointer[volume.Primary] // what the host is connected to
	stopHost func()
	requests int

	mu      sync.Mutex
	model   []byte
	pending drivers.Range // the host's change that has not been acknowledged
	streams []net.Conn

	victim    cairn.NodeID
	stepsLeft atomic.Int64 // until the victim crashes
	isDead    atomic.Bool
	crashedIn cairn.EncryptionStage
}

// steppedNode counts a step before and after each proposal and each snapshot of a node.
type steppedNode struct {
	interceptedPool
	step func() error
}

func (n steppedNode) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (result fsm.Result, err error) {
	if err = n.step(); err == nil {
		result, err = n.f.Apply(ctx, meta, c)
	}
	return result, errors.Join(err, n.step())
}

func (n steppedNode) CaptureSnapshot(ctx context.Context, spec drivers.CaptureSpec) (result drivers.SnapshotObject, err error) {
	if err = n.step(); err == nil {
		result, err = n.Pool.CaptureSnapshot(ctx, spec)
	}
	return result, errors.Join(err, n.step())
}

func withEncryptingFleet(t *testing.T, name string, isZFS bool, test func(*encryptingFleet)) {
	withCloneFleet(t, name, isZFS, func(c *cloneFleet) {
		f := &encryptingFleet{cloneFleet: c, secret: make([]byte, crypt.KeySize), model: make([]byte, encryptedVolumeSize)}
		random := rand.NewChaCha8([32]byte([]byte(fmt.Sprintf("%32.32s", name)))) // The name is the seed.
		_, _ = random.Read(f.secret)
		_, _ = random.Read(f.model[:encryptedDataSize])
		for _, m := range f.nodes {
			f.restartWithSteps(m)
		}
		f.mustApply(f, &fsm.SetWrappingKey{Next: "1-test"})
		f.mustApply(f, &fsm.CreateType{Type: cairn.ShareType{
			Name: "secret", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Clone: true, Revert: true,
			Specs: map[string]string{cairn.SpecMinCopies: "1", cairn.SpecEncrypted: "true"},
		}})
		f.mustApply(f, &fsm.SetSize{ID: convertedVolume, Kind: cairn.TaskExtend, Size: encryptedVolumeSize, Task: "extend"})
		f.awaitIdle()
		mustSucceed(f, f.primary.Load().Write(f.Context(), f.model[:encryptedDataSize], 0))
		f.createSnapshot("old")
		f.old = slices.Clone(f.model)

		ctx, cancel := context.WithCancel(f.Context())
		var host sync.WaitGroup
		host.Go(func() { f.runHost(ctx, random) })
		f.stopHost = func() { cancel(); host.Wait() }
		defer f.stopHost()
		test(f)
	})
}

func (f *encryptingFleet) restartWithSteps(m *fleetNode) {
	f.restartNode(m.id)
	cfg, step := m.actor.cfg, func() error { return f.step(m) }
	if pool, ok := m.pool.(interceptedPool); ok {
		node := steppedNode{pool, step}
		cfg.Applier, cfg.Pools = node, map[cairn.PoolID]drivers.Pool{cairn.MakePoolID(m.id, "data"): node}
	}
	cfg.DialMirror = f.dialUnlessDead
	cfg.OpenKey = func(context.Context, cairn.VolumeKey) ([]byte, error) { return slices.Clone(f.secret), nil }
	cfg.PaceCopies = func(ctx context.Context, _ int) error {
		select {
		case <-time.After(30 * time.Millisecond): // The host continues meanwhile.
			return step()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	m.actor = New(cfg)
}

// step crashes the victim at the chosen step: from then on, it reaches no file, mirror or leader.
func (f *encryptingFleet) step(m *fleetNode) error {
	if f.stepsLeft.Load() > 0 && f.stepsLeft.Add(-1) == 0 {
		f.crashedIn = f.state().Stage
		f.isDead.Store(true)
		f.closeStreams()
		f.closeFiles(f.victim)
	}
	if f.isDead.Load() && m.id == f.victim {
		return errDead
	}
	return nil
}

func (f *encryptingFleet) dialUnlessDead(ctx context.Context, node cairn.NodeID) (net.Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isDead.Load() {
		return nil, errDead
	}
	conn, err := f.dialMirror(ctx, node)
	f.streams = append(f.streams, conn)
	return conn, err
}

func (f *encryptingFleet) closeStreams() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, conn := range f.streams {
		conn.Close()
	}
}

func (f *encryptingFleet) closeFiles(node cairn.NodeID) {
	for r := range f.View().ReplicasOn(node) {
		if err := f.nodes[node].actor.findMirrorVolume(r.ID).CloseFiles(); err != nil {
			f.Error(err)
		}
	}
}

// discardProcess replaces the actor of a node whose files are closed.
func (f *encryptingFleet) discardProcess(node cairn.NodeID) {
	m := f.nodes[node]
	_ = m.actor.Close(f.Context()) // It cannot write anything.
	synctest.Wait()
	clear(m.exporter.specs)
	m.actor = New(m.actor.cfg)
}

// runHost changes and reads random bytes. Like a real host, it repeats a request until it succeeds.
func (f *encryptingFleet) runHost(ctx context.Context, source *rand.ChaCha8) {
	random := rand.New(source)
	repeat := func(request func(*volume.Primary) error) bool {
		for ; ctx.Err() == nil || f.pending.Len() > 0 && !f.Failed(); <-time.After(10 * time.Millisecond) {
			if p := f.primary.Load(); p != nil && request(p) == nil {
				return true
			}
		}
		return false
	}
	for ctx.Err() == nil {
		data, offset, isZero := make([]byte, 1+random.IntN(6000)), random.Int64N(encryptedDataSize-6000), random.IntN(5) == 0
		if !isZero {
			_, _ = source.Read(data)
		}
		r := drivers.Range{Start: offset, End: offset + int64(len(data))}
		f.mu.Lock()
		f.pending = r
		f.mu.Unlock()
		repeat(func(p *volume.Primary) error {
			if isZero {
				return errors.Join(p.Zero(f.Context(), r, true), p.Flush(f.Context()))
			}
			return p.WriteDurably(f.Context(), data, offset)
		})
		f.mu.Lock()
		copy(f.model[offset:], data)
		f.pending = drivers.Range{}
		f.mu.Unlock()
		got, offset := make([]byte, 20000), min(max(0, offset-random.Int64N(20000)), encryptedDataSize)
		if repeat(func(p *volume.Primary) error { return p.Read(ctx, got, offset) }) && !bytes.HasPrefix(f.model[offset:], got) {
			f.Errorf("the host reads wrong data at %d", offset)
		}
		<-time.After(20 * time.Millisecond)
	}
}

// awaitWithHost is await, and connects the host to the current primary.
func (f *encryptingFleet) awaitWithHost(what string, isDone func() bool) {
	f.Helper()
	f.await(what, func() bool {
		active := f.View().Replica(f.View().Share(convertedVolume).Active)
		f.primary.Store(f.nodes[active.Node].actor.findPrimary(active.ID))
		return isDone()
	})
}

func (f *encryptingFleet) state() cairn.EncryptionState {
	return f.View().EncryptionOf(convertedVolume)
}

func (f *encryptingFleet) isIdle() bool {
	v := f.View()
	for r := range v.ReplicasOf(convertedVolume) {
		if !r.Settled() || r.State == cairn.ReplicaOutOfSync {
			return false
		}
	}
	return f.primary.Load() != nil && len(v.RunningTasksOf(convertedVolume)) == 0 && !f.state().IsPending() && v.Snapshot(f.base()) == nil
}

func (f *encryptingFleet) awaitIdle() {
	f.Helper()
	f.awaitWithHost("the end of all work", f.isIdle)
}

func (f *encryptingFleet) base() cairn.SnapshotID {
	return cairn.SnapshotID(fmt.Sprint("base-", f.requests))
}

func (f *encryptingFleet) requestEncryption() {
	f.Helper()
	f.requests++
	key := &cairn.VolumeKey{ID: cairn.VolumeKeyID(fmt.Sprint("key-", f.requests)), WrappedBy: "1-test", Wrapped: []byte("wrapped")}
	f.mustApply(f, &fsm.RetypeShare{Share: convertedVolume, Type: "secret", Key: key, Base: f.base()})
}

func (f *encryptingFleet) cipher() *crypt.Cipher {
	cipher, err := crypt.NewCipher(f.secret)
	mustSucceed(f, err)
	return cipher
}

// expectEncrypted checks what hosts read, and that each replica has only the ciphertext of that.
func (f *encryptingFleet) expectEncrypted() {
	f.Helper()
	f.awaitIdle()
	f.stopHost()
	got, p := make([]byte, encryptedVolumeSize), f.primary.Load()
	if err := p.Read(f.Context(), got, 0); err != nil || !bytes.Equal(got, f.model) {
		f.Errorf("the volume has wrong data: %v", err)
	}
	old, err := p.OpenSnapshot(f.Context(), "old")
	mustSucceed(f, err)
	if err := errors.Join(old.Read(f.Context(), got, 0), old.Close()); err != nil || !bytes.Equal(got, f.old) {
		f.Errorf("the older snapshot has wrong data: %v", err)
	}
	for r := range f.View().ReplicasOf(convertedVolume) {
		stored, err := f.readData(r.ID)
		mustSucceed(f, err)
		if bytes.Count(stored[encryptedDataSize:], []byte{0}) != len(stored[encryptedDataSize:]) {
			f.Errorf("replica %s has filled a hole", r.ID)
		}
		file, err := os.ReadFile(f.stat(r.ID).Root)
		mustSucceed(f, err)
		for at := int64(0); at < encryptedDataSize; at += crypt.SectorSize {
			if bytes.Equal(file[at:][:crypt.SectorSize], f.old[at:][:crypt.SectorSize]) {
				f.Fatalf("the file of replica %s has plaintext at %d", r.ID, at)
			}
		}
		if f.cipher().Decrypt(stored, 0); !bytes.Equal(stored, f.model) {
			f.Errorf("replica %s is not the ciphertext of the volume", r.ID)
		}
	}
}

// expectReadableWithoutCluster reads the crashed primary as `cairn pool decrypt` does.
func (f *encryptingFleet) expectReadableWithoutCluster() {
	pool, path := f.nodes[node1].pool.(volume.Pool), filepath.Join(f.TempDir(), "image")
	_, err := volume.ReplayLog(f.Context(), pool, "v1", mirror.ReplayOptions{KeepLog: true})
	mustSucceed(f, err)
	record, err := ReadKeyRecord(f.Context(), pool, f.stat("v1"))
	if mustSucceed(f, err); record.Key == "" {
		path = f.stat("v1").Root
	} else {
		file, err := os.Create(path)
		mustSucceed(f, err)
		mustSucceed(f, errors.Join(volume.Decrypt(f.Context(), pool, f.stat("v1"), record, f.cipher(), file), file.Close()))
	}
	image, err := os.ReadFile(path)
	mustSucceed(f, err)
	f.mu.Lock()
	defer f.mu.Unlock()
	if copy(image[f.pending.Start:f.pending.End], f.model[f.pending.Start:]); !bytes.Equal(image, f.model) {
		f.Errorf("with the record %+v, the image has wrong data", record)
	}
}

func TestEncryptionSurvivesCrashAtEveryStep(t *testing.T) {
	t.Parallel()
	stayDown := func(f *encryptingFleet) {
		f.nodes[f.victim].isPartitioned = true
		f.mustApply(f, &fsm.SetNodeState{Node: f.victim, State: cairn.NodeDown})
		if f.victim == node1 {
			f.force("v2")
		}
		until := time.Now().Add(2 * time.Second) // The survivor covers the volume.
		f.awaitWithHost("the survivor", func() bool { return time.Now().After(until) })
		f.nodes[f.victim].isPartitioned = false
		f.mustApply(f, &fsm.SetNodeState{Node: f.victim, State: cairn.NodeUp})
	}
	for name, c := range map[string]struct {
		victim cairn.NodeID
		after  func(*encryptingFleet)
	}{
		"primary restarts": {node1, (*encryptingFleet).expectReadableWithoutCluster},
		"failover":         {node1, stayDown},
		"mirror is down":   {node2, stayDown},
		"both reboot": {node1, func(f *encryptingFleet) {
			f.closeFiles(node2)
			f.discardProcess(node2)
			f.nodes[node1].actor.cfg.Boot, f.nodes[node2].actor.cfg.Boot = "next", "next"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stages := map[cairn.EncryptionStage]int{}
			for step, hasCrashed := int64(1), true; hasCrashed && !t.Failed(); step++ {
				hasCrashed = false
				withEncryptingFleet(t, fmt.Sprint("step ", step), false, func(f *encryptingFleet) {
					f.victim = c.victim
					f.stepsLeft.Store(step)
					f.requestEncryption()
					f.awaitWithHost("the crash", func() bool { return f.isDead.Load() || f.isIdle() })
					f.stepsLeft.Store(0)
					if synctest.Wait(); f.isDead.Load() {
						hasCrashed = true
						stages[f.crashedIn]++
						f.discardProcess(c.victim)
						f.isDead.Store(false)
						c.after(f)
					}
					if f.awaitIdle(); !f.View().Share(convertedVolume).IsEncrypted() {
						f.requestEncryption()
					}
					f.expectEncrypted()
				})
			}
			if t.Log("crashes by stage:", stages); stages[cairn.EncryptionRequested] == 0 || stages[cairn.EncryptionRunning] == 0 || stages[cairn.EncryptionComplete] == 0 {
				t.Error("a stage had no crash")
			}
		})
	}
}

func TestOperationsDuringEncryption(t *testing.T) {
	t.Parallel()
	for name, operate := range map[string]func(*encryptingFleet){
		"promotion": func(f *encryptingFleet) {
			f.mustApply(f, &fsm.PromoteShare{Share: convertedVolume, Replica: "v2", Task: "promote"})
		},
		"new replica": func(f *encryptingFleet) {
			f.mustApply(f, &fsm.RemoveReplica{Replica: "v2"})
			f.awaitWithHost("the removal", func() bool { return f.View().Replica("v2") == nil })
			f.mustApply(f, &fsm.AddReplica{Share: convertedVolume, Replica: fsm.Placement{ID: "v3", Pool: cairn.MakePoolID(node2, "data")}})
			if !f.state().IsPending() {
				f.Error("the encryption has ended before the replica was added")
			}
		},
		"older snapshot is cloned": func(f *encryptingFleet) {
			clone := cairn.Share{ID: "c", Project: "web", Name: "c", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "sync", Size: encryptedVolumeSize, Source: "old"}
			f.mustApply(f, &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: fsm.CreateShare{Share: clone, Replicas: []fsm.Placement{{ID: "c1", Pool: poolOne}}}}})
			f.awaitClone()
			got := make([]byte, encryptedVolumeSize)
			if err := f.nodes[node1].actor.findPrimary("c1").Read(f.Context(), got, 0); err != nil || !bytes.Equal(got, f.old) {
				f.Errorf("the clone has wrong data: %v", err)
			}
		},
	} {
		for pool, isZFS := range map[string]bool{"dir": false, "zfs": true} {
			withEncryptingFleet(t, name+" on "+pool, isZFS, func(f *encryptingFleet) {
				f.requestEncryption()
				f.awaitWithHost("the start", func() bool { return f.state().Stage == cairn.EncryptionRunning })
				operate(f)
				f.expectEncrypted()
			})
		}
	}
}

func TestRestoredStateIsOlderThanEncryption(t *testing.T) {
	t.Parallel()
	restore := func(f *encryptingFleet, saved *fsm.Snapshot) {
		f.expectEncrypted()
		staleVolume{volumeFleet: f.volumeFleet, saved: saved, stale: f.View().Replica("v1")}.restartStaleNode(&fsm.RestoreState{Node: node1})
		f.rejoinNode(f, node2)
	}
	withEncryptingFleet(t, "than its end", false, func(f *encryptingFleet) {
		f.requestEncryption()
		f.awaitWithHost("the start", func() bool { return f.state().Stage == cairn.EncryptionRunning })
		restore(f, f.machine.Snapshot())
		f.expectEncrypted()
	})
	withEncryptingFleet(t, "than its start", false, func(f *encryptingFleet) {
		saved := f.machine.Snapshot()
		f.requestEncryption()
		restore(f, saved)
		f.reconcileFor(time.Minute)
		for id, m := range f.nodes {
			if len(m.exporter.specs) > 0 {
				f.Errorf("%s serves ciphertext", id)
			}
		}
		conditions := f.View().ShareConditions(f.View().Share(convertedVolume))
		if !slices.ContainsFunc(conditions, func(c cairn.Condition) bool { return c.Reason == cairn.ReasonKeyUnavailable }) {
			f.Errorf("the conditions are %+v", conditions)
		}
	})
}
