package zfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// holdTag names the ZFS hold that protects a snapshot from destruction while it is sent. A crash
// can leave a stale hold on a snapshot that is no longer being sent. A later call releases the
// stale hold if it gets in the way.
const holdTag = "cairn-send"

// releaseStaleHolds releases Cairn's holds on the snapshots in rows. It must only be called while
// this process is sending no stream.
func (o *op) releaseStaleHolds(rows []row) {
	for _, r := range rows {
		if r["type"] != "snapshot" || r["cairn:snapshot"] == "" || r.intValue("userrefs") == 0 {
			continue
		}
		if err := o.releaseStaleHold(r["name"]); err != nil {
			o.log.Warn("a snapshot cannot be deleted until its hold is released: see zfs holds", "snapshot", r["name"], "err", err)
		}
	}
}

// releaseStaleHold releases Cairn's hold on a snapshot. It returns cairn.ErrInUse if the snapshot
// is being sent. Other holds remain, and make a later "zfs destroy" fail with the same error.
func (o *op) releaseStaleHold(snapshot string) error {
	_, snap, _ := strings.Cut(snapshot, "@")
	if err := o.claims.Check(snapshotInUseKey(o.id, cairn.SnapshotID(snap))); err != nil {
		return err
	}
	if err := o.runZFS("release", holdTag, snapshot); err != nil && !errors.Is(err, errNotPresent) {
		return err
	}
	return nil
}

// snapshotInUseKey returns the key under which a snapshot is registered as in use during a send,
// regardless of which dataset contains it.
func snapshotInUseKey(id cairn.ReplicaID, snap cairn.SnapshotID) string {
	return string(id) + "@" + string(snap)
}

// sendPlan describes a validated Send.
type sendPlan struct {
	snapshot string         // full name of the snapshot to hold and send
	args     []string       // arguments of "zfs send"
	archive  *archiveSource // if not nil, an archive is sent instead of running "zfs send"
}

// Send writes a stream of blocks as they are on disk: large, compressed, and encrypted if the
// replica has its own key. It also bookmarks the snapshot, so that the next stream still has a base
// after the snapshot is deleted.
func (p *Pool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	s, err := p.holdSnapshotAndSend(ctx, id, spec, w)
	if s.snapshot == "" || ctx.Err() != nil {
		// Return without releasing the ZFS hold. A later call releases a stale hold if it gets in
		// the way.
		return err
	}
	return errors.Join(err, runWithReplicaLockNoResult(ctx, p, id, "send", func(o *op) (err error) {
		for _, snapshot := range s.snapshotsToHold() {
			// ErrInUse means that another stream of the snapshot still needs the hold.
			if releaseErr := o.releaseStaleHold(snapshot); !errors.Is(releaseErr, cairn.ErrInUse) {
				err = errors.Join(err, releaseErr)
			}
		}
		return err
	}))
}

func (p *Pool) holdSnapshotAndSend(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) (sendPlan, error) {
	claims := []string{snapshotInUseKey(id, spec.Snapshot)}
	if spec.Exchange && spec.Base != "" {
		claims = append(claims, snapshotInUseKey(id, spec.Base))
	}
	release, err := p.claims.Read(claims...)
	if err != nil {
		return sendPlan{}, fmt.Errorf("replica %s: send: %w", id, err)
	}
	defer release()
	s, err := runWithReplicaLock(ctx, p, id, "send", func(o *op) (sendPlan, error) { return o.prepareSend(spec) })
	if err != nil {
		return sendPlan{}, err
	}
	// The stream can take hours. It needs no lock, because the hold protects the snapshot.
	return s, calls.Send(ctx, &p.calls, id, "send", w, func(w io.Writer) error {
		if s.archive != nil {
			return s.archive.writeArchive(ctx, spec, w)
		}
		_, err := p.runner.Stream(ctx, tool.Cmd{Name: "zfs", Args: s.args}, nil, w)
		return messages.Diagnose(err)
	})
}

func (o *op) prepareSend(spec drivers.SendSpec) (sendPlan, error) {
	f, err := o.observeReplica()
	if err != nil {
		return sendPlan{}, err
	}
	s, err := o.planSend(f, spec)
	if err != nil {
		return sendPlan{}, err
	}
	if _, err := o.dryRunSend(s); err != nil { // The dry run reports errors before the first byte is written.
		return sendPlan{}, err
	}
	if _, exists := f.bookmarks[string(spec.Snapshot)]; !exists {
		if err := o.runZFS("bookmark", s.snapshot, strings.Replace(s.snapshot, "@", "#", 1)); err != nil && !errors.Is(err, errAlreadyPresent) {
			return sendPlan{}, err
		}
	}
	if spec.Exchange {
		if s.archive, err = o.findArchiveSource(f, spec); err != nil {
			return sendPlan{}, err
		}
	}
	for _, snapshot := range s.snapshotsToHold() {
		if err := o.runZFS("hold", holdTag, snapshot); err != nil && !errors.Is(err, errAlreadyPresent) {
			return sendPlan{}, err
		}
	}
	return s, nil
}

// snapshotsToHold returns the snapshots that must not be destroyed during the send. A native stream
// needs only a bookmark of its base.
func (s sendPlan) snapshotsToHold() []string {
	if s.archive == nil || s.archive.base == nil {
		return []string{s.snapshot}
	}
	return []string{s.snapshot, s.archive.base["name"]}
}

// planSend builds the arguments for sending spec. It returns cairn.ErrNotFound if the snapshot or
// the base is certainly absent.
func (o *op) planSend(f observation, spec drivers.SendSpec) (sendPlan, error) {
	if err := f.checkReady(); err != nil {
		return sendPlan{}, err
	}
	if err := f.checkManagedSnapshotExists(spec.Snapshot); err != nil {
		return sendPlan{}, err
	}
	r, base := f.findSnapshot(spec.Snapshot), f.findSnapshot(spec.Base)
	s := sendPlan{snapshot: r["name"], args: []string{"send", o.sendFlags(f)}}
	inMainDataset := f.datasetOf(r)["name"] == f.name
	switch _, bookmarked := f.bookmarks[string(spec.Base)]; {
	case spec.Resume != "":
		if !resumeToken.MatchString(spec.Resume) {
			return sendPlan{}, fmt.Errorf("resume token %.20q: is malformed: %w", spec.Resume, cairn.ErrInvalid)
		}
		s.args = []string{"send", "-t", spec.Resume}
		return s, nil
	case spec.Base == "":
	case base != nil && f.datasetOf(base)["name"] == f.datasetOf(r)["name"]:
		s.args = append(s.args, "-i", "@"+string(spec.Base))
	case bookmarked && inMainDataset:
		s.args = append(s.args, "-i", "#"+string(spec.Base))
	default:
		return sendPlan{}, fmt.Errorf("base %s: neither the snapshot nor a bookmark of it is in the history of %s: %w", spec.Base, spec.Snapshot, cairn.ErrNotFound)
	}
	s.args = append(s.args, s.snapshot)
	return s, nil
}

// sendFlags returns the "zfs send" flags for the replica.
//
// A replica with its own encryption key is sent raw (-w). The receiver needs no key to store it,
// and reads the share type's key file to mount it.
//
// Any other replica is not sent raw, because it must use the destination pool's key, if any. A raw
// stream would need the source pool's key there. A raw stream of unencrypted data would contain
// embedded blocks, which encrypted datasets reject.
func (p *Pool) sendFlags(f observation) string {
	if f.row["cairn:key"] != "" && p.hasOwnEncryptionKey(f.row) {
		return "-w"
	}
	return "-Lc"
}

var resumeToken = regexp.MustCompile(`^[0-9]+-[0-9a-f]+-[0-9a-f]+-[0-9a-f]+$`)

// SendSize estimates the size of a stream with a dry run.
func (p *Pool) SendSize(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "send size", func(o *op) (int64, error) {
		f, err := o.observeReplica()
		if err != nil {
			return 0, err
		}
		s, err := o.planSend(f, spec)
		if err != nil {
			return 0, err
		}
		return o.dryRunSend(s)
	})
}

// Changed returns the number of bytes written since the snapshot. ZFS counts only data that is on
// disk, so a result of 0 is confirmed after a flush.
func (p *Pool) Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "changed", func(o *op) (int64, error) {
		f, err := o.observeReplica()
		if err != nil {
			return 0, err
		}
		if err := f.checkManagedSnapshotExists(since); err != nil {
			return 0, err
		}
		written, err := o.bytesWrittenSince(f, since)
		if err != nil || written > 0 {
			return written, err
		}
		if err := o.syncPool(); err != nil {
			return 0, err
		}
		return o.bytesWrittenSince(f, since)
	})
}

func (o *op) bytesWrittenSince(f observation, since cairn.SnapshotID) (int64, error) {
	// Report a change if an earlier revert moved the snapshot to another dataset. The current data
	// then does not derive from the snapshot.
	if f.datasetOf(f.findSnapshot(since))["name"] != f.name {
		return 1, nil
	}
	out, err := o.runTool("zfs", "list", "-Hp", "-o", "written@"+string(since), f.name)
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(out), 10, 64)
}

// dryRunSend returns the estimated size of the stream. It also verifies that zfs would send the
// requested snapshot. A resume token comes from another node, and could select any snapshot in the
// zpool.
func (o *op) dryRunSend(s sendPlan) (int64, error) {
	out, err := o.runTool("zfs", slices.Insert(slices.Clone(s.args), 1, "-nP")...)
	if err != nil {
		return 0, err
	}
	size, snapshot := int64(-1), ""
	for line := range strings.Lines(out) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		switch {
		case fields[0] == "size" && len(fields) == 2:
			size = row{"size": fields[1]}.intValue("size")
		case fields[0] == "full" && len(fields) == 3, fields[0] == "incremental" && len(fields) == 4:
			snapshot = fields[len(fields)-2]
		}
	}
	switch {
	case size < 0:
		return 0, fmt.Errorf("zfs send -nP: no size in %.200q", out)
	case snapshot != s.snapshot:
		return 0, fmt.Errorf("resume token: resumes %s, not %s: %w", snapshot, s.snapshot, cairn.ErrNotFound)
	}
	return size, nil
}
