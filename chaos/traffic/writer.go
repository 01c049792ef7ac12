package traffic

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Share is a replicated share that clients write records to.
type Share struct {
	Name     string
	ID       string
	Protocol cairn.Protocol
	User     string // WebDAV user name
	Password string
	// IsSynchronous is set for a volume that is replicated synchronously.
	IsSynchronous bool
	// IsOnVolume is set for the mirrored share, which is a file system on such a volume.
	IsOnVolume bool
	records    atomic.Uint64
}

// recordPrefix starts the name of every record. The record's number follows it.
const recordPrefix = "record-"

// Sum returns the checksum of a file's content in the format that histories use.
func Sum(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:8])
}

// writer is a client that writes numbered files (records) to a share. It stays with one endpoint
// for several writes, even if that endpoint no longer serves the share.
type writer struct {
	worker
	share     *Share
	endpoints []Endpoint
	current   int
}

// writeRecord records no failed write, because it may or may not have been stored.
func (w *writer) writeRecord(ctx context.Context) { _ = w.tryWrite(ctx) }

func (w *writer) tryWrite(ctx context.Context) error {
	if w.withProbability(10) {
		w.current = w.random.IntN(len(w.endpoints))
	}
	n := w.share.records.Add(1)
	ack := model.Ack{Share: w.share.Name, Protocol: string(w.share.Protocol), Path: fmt.Sprintf("%s%d", recordPrefix, n), Record: n}
	content := []byte(fmt.Sprintf("record %d of %s by client %d %s\n", n, w.share.Name, w.number, strings.Repeat("x", w.random.IntN(4000))))
	ack.Sum, ack.Call = Sum(content), w.Now()
	committer, err := w.endpoints[w.current].Put(ctx, ack.Path, content)
	if err != nil {
		w.current = w.random.IntN(len(w.endpoints))
		return err
	}
	ack.Return, ack.Node, ack.Epoch = w.Now(), committer.Node, committer.Epoch
	w.addAck(ack)
	return nil
}

// shareAdmin creates and deletes snapshots of a share, and promotes, removes and adds its replicas.
type shareAdmin struct {
	worker
	share         *Share
	replicas      int
	keepsReplicas bool
	snapshots     []string // names of the snapshots reported as available, oldest first
	snapshotCount int
}

// retainedSnapshots is the number of snapshots that a shareAdmin or groupAdmin retains.
const retainedSnapshots = 3

func (k *shareAdmin) runRandomOp(ctx context.Context) {
	switch dice := k.random.IntN(10); {
	case dice < 5 || k.keepsReplicas:
		k.rotateSnapshots(ctx)
	case dice < 7:
		k.runUncheckedOp(ctx, "promote", func(ctx context.Context) error {
			_, err := k.api.Replicas().PromoteShare(ctx, &cairnv1.PromoteShareRequest{Share: k.share.ID})
			return err
		})
	case dice < 9:
		k.addOrRemoveReplica(ctx)
	default:
		k.runUncheckedOp(ctx, "resync", func(ctx context.Context) error {
			resp, err := k.api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: k.share.ID})
			if err != nil || len(resp.GetReplicas()) < 2 {
				return err
			}
			_, err = k.api.Replicas().ResyncReplica(ctx, &cairnv1.ResyncReplicaRequest{Share: k.share.ID, Replica: resp.GetReplicas()[1].GetReplica().GetId()})
			return err
		})
	}
}

// runUncheckedOp runs and records an operation that the linearizability check ignores.
func (a *worker) runUncheckedOp(ctx context.Context, what string, call func(ctx context.Context) error) model.Operation {
	op := model.Operation{Client: a.number, Kind: model.Other + model.Kind(what), Resource: what}
	return a.runAndRecordOperation(ctx, op, func(ctx context.Context) (model.Output, error) { return model.Output{}, call(ctx) })
}

// rotateSnapshots creates a snapshot, waits until it is available, and deletes all but the newest
// few.
func (k *shareAdmin) rotateSnapshots(ctx context.Context) {
	k.snapshotCount++
	name := fmt.Sprintf("cut-%d", k.snapshotCount)
	op := k.runUncheckedOp(ctx, "snapshot", func(ctx context.Context) error {
		_, err := k.api.Snapshots().CreateSnapshot(ctx, &cairnv1.CreateSnapshotRequest{Share: k.share.ID, Name: name})
		return err
	})
	if op.Outcome != model.Known || op.Output.Refusal != "" {
		return
	}
	for range 10 {
		if !k.sleepBetweenOps(ctx) {
			return
		}
		resp, err := k.api.Snapshots().GetSnapshot(ctx, &cairnv1.GetSnapshotRequest{Share: k.share.ID, Snapshot: name})
		if err == nil && resp.GetSnapshot().GetStatus() == "available" {
			k.snapshots = append(k.snapshots, name)
			break
		}
	}
	// A snapshot of the mirrored share is large, and the final checks read all its copies.
	for len(k.snapshots) > retainedSnapshots || k.share.IsOnVolume && len(k.snapshots) > 1 {
		oldest := k.snapshots[0]
		k.snapshots = k.snapshots[1:]
		k.runUncheckedOp(ctx, "unsnapshot", func(ctx context.Context) error {
			_, err := k.api.Snapshots().DeleteSnapshot(ctx, &cairnv1.DeleteSnapshotRequest{Share: k.share.ID, Snapshot: oldest})
			return err
		})
	}
}

// addOrRemoveReplica adds a replica if the share has fewer than configured. Otherwise it removes a
// standby, provided that at least two replicas remain.
func (k *shareAdmin) addOrRemoveReplica(ctx context.Context) {
	k.runUncheckedOp(ctx, "replica", func(ctx context.Context) error {
		resp, err := k.api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: k.share.ID})
		if err != nil {
			return err
		}
		replicas := resp.GetShare().GetReplicas()
		if len(replicas) < k.replicas {
			_, err = k.api.Replicas().AddReplica(ctx, &cairnv1.AddReplicaRequest{Share: k.share.ID})
			return err
		}
		last := replicas[len(replicas)-1]
		if last.GetState() == "active" || len(replicas) < 3 {
			return nil
		}
		_, err = k.api.Replicas().RemoveReplica(ctx, &cairnv1.RemoveReplicaRequest{Share: k.share.ID, Replica: last.GetId()})
		return err
	})
}
