package zfs

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// OpenZFS exports a dataset by itself if it has or inherits sharenfs or sharesmb. Such an export
// bypasses the access rules and the fence, so each dataset of a replica has its own value "off".
const (
	noNFS = "sharenfs=off"
	noSMB = "sharesmb=off"
	// unsharedTag records that both values are the dataset's own, which "zfs list" cannot show.
	unsharedTag = "cairn:unshared=on"
)

// unsharedOptions returns the options that keep OpenZFS from ever exporting a new dataset.
func unsharedOptions() []string { return propertiesToOptionArgs(noNFS, noSMB, unsharedTag) }

func (r row) isSharedByZFS() bool { return r["sharenfs"] != "off" || r["sharesmb"] != "off" }

// unshare ends the exports that OpenZFS has of a dataset, and prevents new ones. The tool sets the
// properties before it removes the exports, so the tag needs a later command: a call that was
// interrupted in between is then repeated.
func (o *op) unshare(dataset string) error {
	if err := o.runZFS("set", noNFS, noSMB, dataset); err != nil {
		return fmt.Errorf("dataset %s: cannot turn off sharenfs and sharesmb: %w", dataset, err)
	}
	return o.runZFS("set", unsharedTag, dataset)
}

// ensureUnshared unshares a dataset that was adopted, created by an earlier release, or shared by
// hand. The dataset must be mounted, because OpenZFS finds its exports by the mount point.
func (o *op) ensureUnshared(r row) error {
	if r.isSharedByZFS() {
		o.log.Warn("turning off an export of ZFS that bypasses the access rules", "dataset", r["name"], "sharenfs", r["sharenfs"], "sharesmb", r["sharesmb"])
		return o.unshare(r["name"])
	}
	if r["cairn:unshared"] == "" {
		// Nothing is exposed, so a full zpool must not make the share unavailable.
		if err := o.unshare(r["name"]); err != nil {
			o.log.Warn("dataset may still inherit an export of ZFS; the next call tries again", "dataset", r["name"], "err", err)
		}
	}
	return nil
}

// endZFSExports unshares the exported datasets of a listed replica. This covers orphans, for which
// no actor calls Stat.
func (o *op) endZFSExports(f observation) error {
	for _, r := range append([]row{f.row}, f.siblings...) {
		if f.isReady() && r["mounted"] == "yes" && r.isSharedByZFS() {
			if err := o.ensureUnshared(r); err != nil {
				return err
			}
		}
	}
	return nil
}

// readPoolLineage reads the datasets from the root of the zpool down to the pool's own, which must
// have the pool's tag.
func (o *op) readPoolLineage() ([]row, error) {
	args := []string{"-d", "0", "-t", "filesystem,volume"}
	for name := o.dataset; name != "."; name = path.Dir(name) {
		args = append(args, name)
	}
	rows, err := o.runZFSList(args...) // sorted by name
	if err != nil {
		return nil, err
	}
	return rows, o.checkPoolDataset(rows[len(rows)-1])
}

// enclosingExportWarnings reports the outermost export through which clients reach the mounts of
// the replicas. No property of a replica prevents that, and the export is not Cairn's to change.
func enclosingExportWarnings(lineage []row) []string {
	poolDir := lineage[len(lineage)-1]["mountpoint"] + "/"
	for _, r := range lineage {
		if r["mounted"] != "yes" || !strings.HasPrefix(poolDir, strings.TrimSuffix(r["mountpoint"], "/")+"/") {
			continue
		}
		const text = cairn.WarningPrefix + "dataset %s: its %s lets clients reach all shares below it without an access rule; %s"
		switch {
		case r["sharenfs"] == "on", slices.Contains(strings.Split(r["sharenfs"], ","), "crossmnt"):
			return []string{fmt.Sprintf(text, r["name"], "sharenfs", `turn it off, or give it options without crossmnt, which "on" includes`)}
		case r["sharesmb"] != "off":
			return []string{fmt.Sprintf(text, r["name"], "sharesmb", "turn it off, and share only datasets that do not contain the pool")}
		}
	}
	return nil
}
