package replica

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func (f *cloneFleet) expectRetype(want error) {
	f.Helper()
	if err := f.nodes[node1].actor.propose(f.Context(), &fsm.RetypeShare{Share: convertedVolume, Type: "dr"}); !errors.Is(err, want) {
		f.Fatalf("the retype returns %v, want %v", err, want)
	}
}

// scrub runs a complete scrub, and reports the findings of reads.
func (f *cloneFleet) scrub(id cairn.TaskID) {
	f.Helper()
	actor := f.nodes[node1].actor
	f.elapsed.Add(int64(time.Second))
	mustSucceed(f, actor.propose(f.Context(), &fsm.StartScrub{Share: convertedVolume, Task: id}))
	ctx, cancel := context.WithTimeout(f.Context(), 10*time.Minute)
	defer cancel()
	go func() {
		for ticks := time.Tick(time.Second); ctx.Err() == nil; {
			select {
			case <-ticks:
				f.elapsed.Add(int64(time.Second))
			case <-ctx.Done():
			}
		}
	}()
	(&Scrubber{Actor: actor, Subscribe: f.machine.Subscribe, Observe: func(cairn.ShareID, error) {}}).Run(ctx)
	if task := f.View().TaskByID(id); task.Running() {
		f.Fatalf("the scrub is %s", task.Step)
	}
}

func TestRetypeDoesNotExposeDamage(t *testing.T) {
	withCloneFleet(t, "lost block", false, func(f *cloneFleet) {
		f.damage("v1")
		f.damage("v2")
		f.scrub("first")
		f.expectRetype(cairn.ErrPrecondition)
		f.write(strings.Repeat("x", 4096))
		f.scrub("second")
		f.expectRetype(nil)
	})
	withCloneFleet(t, "repair by a read", false, func(f *cloneFleet) {
		mustSucceed(f, f.nodes[node1].actor.propose(f.Context(), &fsm.ReportChecksums{Node: node1, Replica: "v1", RepairedBytes: 4096}))
		f.expectRetype(cairn.ErrPrecondition)
		f.scrub("first")
		f.expectRetype(nil)
	})
	withCloneFleet(t, "spare block", false, func(f *cloneFleet) {
		f.damage("v1")
		f.createSnapshot("s")
		f.scrub("first")
		f.scrub("second")
		f.expectRetype(cairn.ErrPrecondition)
		f.mustApply(f, &fsm.DeleteSnapshot{ID: "s"})
		f.expectRetype(nil)
	})
}

func TestRetypeRejectsMirrorWithLinkedClone(t *testing.T) {
	withCloneFleet(t, "ZFS", true, func(f *cloneFleet) {
		f.createSnapshot("s")
		f.clone("sync", "", node1, node2)
		f.awaitClone()
		f.awaitStandby("c2")
		f.expectRetype(cairn.ErrInUse)
		f.mustApply(f, &fsm.RemoveReplica{Replica: "c2"})
		f.await("the removal", func() bool { return f.View().Replica("c2") == nil })
		f.expectRetype(nil)
		f.awaitStandby("v2")
	})
}

func TestRevertDoesNotSpreadOutvotedSnapshot(t *testing.T) {
	withCloneFleet(t, "without checksums", false, func(f *cloneFleet) {
		f.damage("v1")
		f.createSnapshot("s")
		mustSucceed(f, f.nodes[node1].actor.findMirrorVolume("v1").RawFiles().Sums.DeleteSnapshot(f.Context(), "s"))
		f.mustApply(f, &fsm.RevertShare{ID: convertedVolume, Snapshot: "s", Task: "revert"})
		f.await("the revert", func() bool { return !f.View().Task(convertedVolume).Running() })
		if fault := f.View().TaskByID("revert").Fault; !strings.Contains(fault.Message, "promote another replica") {
			f.Errorf("the revert ends with %+v", fault)
		}
		f.await("the export", func() bool { return f.View().Replica("v1").Settled() })
	})
}

func TestScrubPassesSnapshotThatCannotBeOpened(t *testing.T) {
	for id, node := range map[cairn.ReplicaID]cairn.NodeID{"v1": node1, "v2": node2} {
		withCloneFleet(t, string(id), false, func(f *cloneFleet) {
			f.createSnapshot("s")
			mustSucceed(f, f.nodes[node].pool.(drivers.Snapshotter).DeleteSnapshot(f.Context(), id, f.stat(id).Epoch, "s"))
			f.scrub("first")
			if got := f.View().MirrorSet(convertedVolume).Scrub.Damage; len(got) != 1 || got[0].Replica != id || got[0].Snapshot != "s" {
				f.Errorf("the damage is %+v", got)
			}
		})
	}
}

func TestDeletedSnapshotHasNoFindings(t *testing.T) {
	withCloneFleet(t, "during a read", false, func(f *cloneFleet) {
		f.damage("v1")
		f.damage("v2")
		f.createSnapshot("s")
		actor := f.nodes[node1].actor
		snapshot, err := actor.findPrimary("v1").OpenSnapshot(f.Context(), "s")
		mustSucceed(f, err)
		defer snapshot.Close()
		f.mustApply(f, &fsm.DeleteSnapshot{ID: "s"})
		err = snapshot.Read(f.Context(), make([]byte, 4096), 0)
		if reports := actor.findings.takeDue(time.Now()); err == nil || len(reports) > 0 {
			f.Errorf("the read returns %v, with %d reports", err, len(reports))
		}
	})
}

func TestEncryptedVolumeHasNoPlainCopies(t *testing.T) {
	withCloneFleet(t, "ZFS", true, func(f *cloneFleet) {
		key := filepath.Join(f.TempDir(), "key")
		mustSucceed(f, os.WriteFile(key, []byte(strings.Repeat("ab", 32)), 0o600))
		kind := *f.View().Type("sync")
		kind.Name, kind.Specs = "secret", map[string]string{"zfs:encryption": "on", "zfs:key_file": key}
		f.mustApply(f, &fsm.CreateType{Type: kind})
		f.mustApply(f, &fsm.CreateShare{
			Share:    cairn.Share{ID: "e", Project: "web", Name: "e", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind.Name, Size: mib},
			Replicas: []fsm.Placement{{ID: "e1", Pool: cairn.MakePoolID(node1, "data")}, {ID: "e2", Pool: cairn.MakePoolID(node2, "data")}},
		})
		f.await("the volume", func() bool { return f.View().Share("e").Status == cairn.StatusAvailable })
		actor, secret := f.nodes[node1].actor, []byte("secret data")
		mustSucceed(f, actor.findPrimary("e1").Write(f.Context(), secret, 0))
		f.damage("e1")
		f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: "e", Name: "s"}})
		f.await("the snapshot", func() bool { return f.View().Snapshot("s").Status == cairn.StatusAvailable })
		f.clone(kind.Name, "", node1, node2)
		f.awaitClone()
		step, err := actor.findPrimary("e1").ScrubSnapshot(f.Context(), mirror.SnapshotScrub{ID: "s"}, 0)
		mustSucceed(f, err)
		metadata, err := os.ReadFile(actor.findMirrorVolume("e1").RawFiles().Metadata.Name())
		if mustSucceed(f, err); bytes.Contains(metadata, secret) || len(step.Damaged) != 1 {
			f.Errorf("the metadata has the data, or the damage is not reported: %+v", step)
		}
	})
}

func TestDeletedChecksumsEndReadOfSnapshot(t *testing.T) {
	withCloneFleet(t, "before the data is deleted", false, func(f *cloneFleet) {
		f.createSnapshot("s")
		volume := f.nodes[node1].actor.findMirrorVolume("v1")
		snapshot, err := volume.OpenSnapshot(f.Context(), "s")
		mustSucceed(f, err)
		defer snapshot.Close()
		mustSucceed(f, volume.RawFiles().Sums.DeleteSnapshot(f.Context(), "s"))
		// With reflinks, the open file stays readable.
		if err := snapshot.Read(f.Context(), make([]byte, 4096), 0); err != nil && !errors.Is(err, cairn.ErrNotFound) {
			f.Errorf("the read returns %v", err)
		}
	})
}

// The fleet's volume has min_copies=1, so its primary continues when the mirror stops.
func TestRestoredSoleMemberDoesNotOverwriteFormerMember(t *testing.T) {
	for name, isOutdated := range map[string]bool{"older copy": true, "current copy": false} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			if isOutdated {
				f.write("newest")
			}
			f.stopNode(f.nodes[node2])
			f.mustApply(f, &fsm.SetNodeState{Node: node2, State: cairn.NodeDown})
			f.reconcileAllUntilStable()
			for i := 0; i < 3 && !isOutdated; i++ {
				f.write("newest")
				time.Sleep(time.Minute) // The primary settles the era.
			}
			f.stopNode(f.nodes[node1])
			path := f.stat("v1").Root
			data, err := os.ReadFile(path)
			if mustSucceed(f, err); isOutdated {
				copy(data, "source")
			}
			mustSucceed(f, errors.Join(os.WriteFile(path+".copy", data, 0o600), os.Rename(path+".copy", path)))
			awaitAdvice := func(text string) {
				f.await(text, func() bool {
					if f.nodes[node1].actor.findPrimary("v1") != nil {
						f.Fatal("the copy is served")
					}
					return strings.Contains(f.View().Share(convertedVolume).Fault.Message, text)
				})
			}

			f.nodes[node1].isPartitioned = false
			awaitAdvice("start that replica's node")
			standby := cairn.ReplicaID("v2")
			f.nodes[node2].isPartitioned = false
			if f.mustApply(f, &fsm.SetNodeState{Node: node2, State: cairn.NodeUp}); isOutdated {
				awaitAdvice("promote it by force")
				f.force("v2")
				standby = "v1"
			}
			if f.awaitStandby(standby); !f.hasData("v1", "newest") || !f.hasData("v2", "newest") {
				f.Error("a replica lacks the newest write")
			}
		})
	}
}
