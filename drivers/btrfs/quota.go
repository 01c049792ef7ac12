package btrfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// quota gives access to the file system's quota groups. Each subvolume has the group 0/<subvolume
// ID>.
type quota struct {
	// groups is the sysfs directory of the quota groups, /sys/fs/btrfs/<file system>/qgroups.
	groups string
	// disabledReason explains why quotas are unavailable. It is "" if they are enabled.
	disabledReason string
}

// isEnabled reports whether quotas enforce sizes on this file system.
func (q quota) isEnabled() bool { return q.disabledReason == "" }

// operatorNotes returns remarks on the state of quotas for drivers.Info.
func (q quota) operatorNotes() []string {
	if !q.isEnabled() {
		return []string{
			"sizes are enforced by the exporter and not by quotas: " + q.disabledReason,
			"without quotas, a sealed replica accepts writes to files that were already open",
		}
	}
	var notes []string
	if text, err := os.ReadFile(filepath.Join(q.groups, "inconsistent")); err == nil && strings.TrimSpace(string(text)) == "1" {
		notes = append(notes, "quotas are being rescanned or are inconsistent, so sizes may be exceeded meanwhile; see btrfs quota rescan -s")
	}
	if text, err := os.ReadFile(filepath.Join(q.groups, "mode")); err == nil && strings.TrimSpace(string(text)) == "squota" {
		notes = append(notes, "simple quotas: blocks that clones and snapshots share count only for the replica that wrote them")
	}
	return notes
}

// findQuota locates the quota groups of the file system that contains f.
func findQuota(f *os.File) (quota, error) {
	dir, err := blockfile.BtrfsSysfsDir(f)
	if err != nil {
		return quota{}, fmt.Errorf("file system: %w", err)
	}
	return quota{groups: dir + "/qgroups"}, nil
}

// enableQuota enables quotas on the file system if they are off. Failing to enable them is not an
// error; the exporter must then enforce sizes.
func (o *op) enableQuota() error {
	var err error
	if o.quota, err = findQuota(o.dir); err != nil {
		return err
	}
	if on, err := pathExists(o.quota.groups); err != nil || on {
		return err
	}
	err = o.runTool("enable quotas", "btrfs", "quota", "enable", o.path)
	if errors.Is(err, context.Canceled) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) {
		return err
	}
	on, statErr := pathExists(o.quota.groups)
	switch {
	case statErr != nil:
		return statErr
	case !on && err != nil:
		o.quota.disabledReason = err.Error()
	case !on:
		o.quota.disabledReason = "the kernel lists no quota groups in " + o.quota.groups
	default:
		return err
	}
	return nil
}

const (
	unlimited = -1
	// sealedLimit is the quota of a sealed replica. It is less than an empty subvolume uses, so it
	// rejects all writes, including overwrites.
	sealedLimit = 1
)

// setQuotaLimit limits the bytes that the subvolume at path references, if quotas are enabled. Data
// above the limit remains but cannot grow.
//
// It passes the pool's path to the btrfs tool, because a subvolume at its limit rejects every call
// on its own path.
func (o *op) setQuotaLimit(path string, size int64) error {
	if !o.quota.isEnabled() {
		return nil
	}
	s, err := statSubvolume(path)
	if err != nil {
		return err
	}
	value := "none"
	if size != unlimited {
		value = strconv.FormatInt(size, 10)
	}
	return o.runTool("set limit", "btrfs", "qgroup", "limit", value, "0/"+strconv.FormatUint(s.ID, 10), o.path)
}

// readQuotaGroupValue reads the named counter of a subvolume's quota group.
func (q quota) readQuotaGroupValue(s subvolume, name string) (int64, error) {
	text, err := os.ReadFile(filepath.Join(q.groups, "0_"+strconv.FormatUint(s.ID, 10), name))
	if err != nil {
		return 0, fmt.Errorf("quota group: %w", err)
	}
	return strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
}

// usedBytes returns the bytes that count against the size of the subvolume at path. With quotas,
// that includes directories and uploads in progress. Without them, it is the apparent size of the
// files, as the exporter counts it.
func (o *op) usedBytes(path string) (int64, error) {
	if !o.quota.isEnabled() {
		return o.sumApparentFileSizes(filepath.Join(path, "files"))
	}
	if err := o.syncFS(); err != nil {
		return 0, err
	}
	s, err := statSubvolume(path)
	if err != nil {
		return 0, err
	}
	return o.quota.readQuotaGroupValue(s, "referenced")
}

// checkUsageFits returns cairn.ErrDataLoss if used exceeds size.
func checkUsageFits(used, size int64) error {
	if used > size {
		return fmt.Errorf("%s (%d bytes) are used, more than %s: %w", cairn.FormatSize(used), used, cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	return nil
}

// groupQueue holds the quota group IDs of recently deleted subvolumes, oldest first.
type groupQueue struct {
	mu  sync.Mutex
	ids []uint64
}

// pushAndEvictOldest appends a quota group ID. If the queue is then too long, it removes and
// returns the oldest ID. By then the kernel has had time to delete that group.
func (d *groupQueue) pushAndEvictOldest(id uint64) (oldest uint64, ok bool) {
	const maxQueued = 16
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ids = append(d.ids, id)
	if len(d.ids) <= maxQueued {
		return 0, false
	}
	oldest, d.ids = d.ids[0], d.ids[1:]
	return oldest, true
}

// dropQuotaGroup ensures that the quota group of a deleted subvolume is eventually destroyed. Linux
// 6.11 and later do that themselves after a delay. On older kernels orphaned groups accumulate, and
// every commit must process them.
func (o *op) dropQuotaGroup(id uint64) error {
	oldest, ok := o.deletedGroups.pushAndEvictOldest(id)
	if !ok || !o.quota.isEnabled() {
		return nil
	}
	name := strconv.FormatUint(oldest, 10)
	exists, err := pathExists(filepath.Join(o.quota.groups, "0_"+name))
	if err != nil || !exists {
		return err
	}
	err = o.runTool("drop quota group", "btrfs", "qgroup", "destroy", "0/"+name, o.path)
	if errors.Is(err, cairn.ErrInUse) {
		return nil // The kernel will destroy the group itself.
	}
	return err
}

// repairAllQuotaLimits sets each replica's limit to the one in its metadata. A crash, or disabling
// and re-enabling quotas, may have left a different limit.
func (o *op) repairAllQuotaLimits() error {
	ids, err := pooldir.Candidates(o.path, o.poolID)
	if err != nil {
		return err
	}
	for _, id := range ids {
		replicaOp := &op{Pool: o.Pool, ctx: o.ctx, id: id}
		// If the disk is too full to set the quota, only log it, because a full pool must still
		// open.
		if err := replicaOp.repairQuotaLimit(); errors.Is(calls.Classify(err), cairn.ErrNoSpace) {
			o.log.Warn("pool is too full to set a quota; free some space and restart the server", "replica", id, "error", err)
		} else if err != nil {
			return fmt.Errorf("replica %s: %w", id, err)
		}
	}
	return nil
}

func (o *op) repairQuotaLimit() error {
	f, err := o.observeReplica()
	if err != nil || !f.isReady() {
		return nil // Skip the replica; other calls on it report the error.
	}
	if f.Volume {
		// Clean up after an interrupted resize here, because no caller retries a resize that has
		// taken effect.
		if err := o.cleanUpInterruptedCalls(&f); err != nil {
			return err
		}
	}
	if !o.quota.isEnabled() {
		return nil
	}
	want := f.quotaLimit()
	if f.data.isReadOnly() {
		want = sealedLimit
	}
	now, err := o.quota.readQuotaGroupValue(f.data, "max_referenced")
	if err == nil && now == max(want, 0) { // The kernel reports "no limit" as 0.
		return nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return o.setQuotaLimit(o.replicaPath("data"), want)
}
