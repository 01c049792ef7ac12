package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
)

// Names of the demonstration's main share, its snapshot and its user.
const (
	shareName    = "sources"
	snapshotName = "before"
	userName     = "alice"
)

// timeout bounds the whole demonstration. Even a heavily loaded machine reaches it only if
// something hangs.
const timeout = 15 * time.Minute

// demo holds the state of one run of the demonstration.
type demo struct {
	options
	stage
	dir       string
	startedAt time.Time

	source    tree
	files     *dav.Client // WebDAV client of the share, logged in as alice
	original  manifest    // checksums of the uploaded files
	current   manifest    // expected checksums of the share's files after the steps so far
	bytes     int64       // total bytes uploaded
	failover  local.Failover
	takeover  *takeover // failover scenario that runs concurrently with other steps
	hasRestic bool      // restic is installed, so backups are possible
	skipped   []int     // numbers of the steps that did not run

	mirrorPause time.Duration // the writer's longest wait while the synchronous volume failed over
}

// step is one step of the demonstration. run returns a short summary of its result.
type step struct {
	title string
	run   func(ctx context.Context) (done string, err error)
}

// errSkipped is returned, with the reason, by a step that this machine cannot run.
var errSkipped = errors.New("skipped")

func (d *demo) steps() []step {
	return []step{
		{"form a cluster of three servers: init, two join tokens, two joins", d.formCluster},
		{"create a share, and a user with write access", d.createShare},
		{"upload every file over WebDAV, TLS verified against the cluster's CA", d.uploadSourceTree},
		{"take a snapshot", d.takeSnapshot},
		{"damage the files: overwrite, delete, add, rename directories", d.damageFiles},
		{"kill -9 the Raft leader while the share is read and written", d.killLeader},
		{"start the killed server again, and read everything back meanwhile: every acknowledged write is there, nothing else", d.restartServerAndVerifyFiles},
		{"revert the share to the snapshot; meanwhile create and write a replicated share, see step 11", d.revertShare},
		{"download every file and compare every byte with what was uploaded", d.verifyRevertedFiles},
		{"read the snapshot itself, mounted read-only", d.verifySnapshotIsIntactAndReadOnly},
		{"in parallel: kill -9 the server of the replicated share; a standby takes over, and the lost writes are recovered", d.waitAndPrintFailoverResult},
		{"two shares on two servers, and a program that writes to both: one snapshot of one point in time, and one share moves to another server", d.demonstrateGroupSnapshot},
		{"a volume: written over NBD, snapshot, damage, revert, every byte compared", d.demonstrateVolumeRevert},
		{"back up a share outside the cluster, delete it, restore it, and compare every byte", d.backUpAndRestore},
		{"a synchronous volume: kill -9 its primary under a writer; no error, and no lost block", d.demonstrateSynchronousFailover},
		{"damage a block on the disk of a synchronous volume's primary; a read returns the right bytes and repairs it", d.demonstrateRepair},
		{"delete everything: nothing is left in any pool", d.deleteEverything},
		{"lose a server for good under a writer; the replica of a synchronous volume returns on a spare one", d.demonstrateRebuild},
		{"a mirrored NFS or SMB share: kill -9 its node under a client; no lost file", d.demonstrateShareFailover},
	}
}

func (d *demo) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var err error
	if d.source, err = listSourceTree(ctx, d.options.source); err != nil {
		return err
	}
	if err := d.checkFreeDiskSpace(); err != nil {
		return err
	}
	d.printf("%d files, %s, from %s; working in %s", len(d.source.files), cairn.FormatSize(d.source.bytes), d.source.root, d.dir)
	defer func() {
		cancel()
		if d.takeover != nil {
			<-d.takeover.done
		}
	}()
	return d.runSteps(ctx, d.steps())
}

func (d *demo) runSteps(ctx context.Context, steps []step) error {
	for i, step := range steps {
		d.printf("\n[%2d/%d] %s", i+1, len(steps), step.title)
		start := time.Now()
		done, err := step.run(ctx)
		if errors.Is(err, errSkipped) {
			d.printf("        %v", err)
			d.skipped = append(d.skipped, i+1)
			continue
		}
		if err != nil {
			return fmt.Errorf("step %d (%s): %w", i+1, step.title, err)
		}
		for line := range strings.SplitSeq(done, "\n") {
			d.printf("        %s", line)
		}
		d.printf("        ok, %s", roundDuration(time.Since(start)))
	}
	if len(d.skipped) > 0 {
		d.printf("\n%d of %d steps skipped; the others passed, in %s", len(d.skipped), len(steps), roundDuration(time.Since(d.startedAt)))
		return nil
	}
	d.printf("\neverything was as it should be, in %s", roundDuration(time.Since(d.startedAt)))
	return nil
}

// resultSummary returns the summary that is printed as the final JSON line.
func (d *demo) resultSummary() any {
	return struct {
		Demo       string `json:"demo"`
		Files      int    `json:"files"`
		Bytes      int64  `json:"bytes"`
		FailoverMS int64  `json:"failover_ms"`
		PromoteMS  int64  `json:"promote_ms"`
		Lost       int    `json:"records_lost"`
		RPOMS      int64  `json:"rpo_ms"`
		PauseMS    int64  `json:"sync_pause_ms"`
		Skipped    []int  `json:"skipped_steps,omitempty"`
	}{
		"ok", len(d.original), d.bytes, d.failover.Took.Milliseconds(),
		d.takeover.took.Milliseconds(), len(d.takeover.lost.records), d.takeover.window.Milliseconds(), d.mirrorPause.Milliseconds(), d.skipped,
	}
}

// maxDataCopies is how many copies of the data can be on disk at the same time: the share, its
// snapshot, and a revert in progress.
const maxDataCopies = 3

// checkFreeDiskSpace returns an error if the disk has too little free space for the demonstration.
func (d *demo) checkFreeDiskSpace() error {
	var stat unix.Statfs_t
	if err := unix.Statfs(d.dir, &stat); err != nil {
		return fmt.Errorf("working directory: %w", err)
	}
	free, wanted := int64(stat.Bavail)*stat.Bsize, maxDataCopies*d.source.bytes+1<<30
	if free < wanted {
		return fmt.Errorf("working directory %s: %s are free and %s are needed; choose another with --dir", d.dir, cairn.FormatSize(free), cairn.FormatSize(wanted))
	}
	return nil
}

// cleanUp stops the servers and removes all files. With --keep it waits for Ctrl-C first, and
// leaves the files.
func (d *demo) cleanUp(ctx context.Context) error {
	if d.files != nil {
		d.files.Close()
	}
	if d.keep && d.cluster != nil {
		d.printf("\nkept: servers and files in %s; Ctrl-C ends the servers", d.dir)
		<-ctx.Done()
	}
	if d.cluster != nil {
		if err := d.cluster.Close(); err != nil {
			return err
		}
	}
	if d.keep {
		return nil
	}
	if err := os.RemoveAll(d.dir); err != nil {
		return fmt.Errorf("clean up: %w", err)
	}
	return nil
}

func roundDuration(t time.Duration) time.Duration {
	if t < time.Second {
		return t.Round(time.Millisecond)
	}
	return t.Round(10 * time.Millisecond)
}

// relativePath returns a path relative to the working directory.
func (d *demo) relativePath(path string) string {
	if rest, err := filepath.Rel(d.dir, path); err == nil {
		return rest
	}
	return path
}
