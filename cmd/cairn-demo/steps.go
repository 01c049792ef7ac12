package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (d *demo) formCluster(ctx context.Context) (string, error) {
	var err error
	d.cluster, err = local.New(local.Config{Dir: d.dir, Executable: d.binary})
	if err != nil {
		return "", err
	}
	if err := d.addBackupRepository(ctx); err != nil {
		return "", err
	}
	if err := d.cluster.Start(ctx, 3); err != nil {
		return "", err
	}
	leader, err := d.cluster.Leader(ctx)
	if err != nil {
		return "", err
	}
	var pids []string
	for _, s := range d.cluster.Servers() {
		pids = append(pids, fmt.Sprintf("%s on %s (process %d)", s.Name, s.Address(), s.Pid()))
	}
	return strings.Join(pids, ", ") + "\n" + leader.Name + " leads", nil
}

func (d *demo) createShare(ctx context.Context) (string, error) {
	const gib = int64(1) << 30
	size := (2*d.source.bytes/gib + 1) * gib // Leave space for the files that damageFiles adds.
	var share cairnv1.Share
	if err := d.runCLI(ctx, &share, "share", "create", shareName, "--size", cairn.FormatSize(size)); err != nil {
		return "", err
	}
	var access cairnv1.AllowAccessResponse
	if err := d.runCLI(ctx, &access, "access", "allow", shareName, "user", userName, "rw"); err != nil {
		return "", err
	}
	url, err := preferredURL(share.GetLocations())
	if err != nil {
		return "", err
	}
	if d.files, err = d.dialWebDAV(url, access.GetPassword().GetPassword(), d.parallel); err != nil {
		return "", err
	}
	stranger, err := d.dialWebDAV(url, "guess", 1)
	if err != nil {
		return "", err
	}
	defer stranger.Close()
	if _, err := stranger.List(ctx); dav.StatusOf(err) != http.StatusUnauthorized {
		return "", fmt.Errorf("a wrong password was not refused: %w", errOrUnexpectedSuccess(err))
	}
	return fmt.Sprintf("%s on %s; a password of %d characters was shown once, a wrong one is refused",
		cairn.FormatSize(share.GetSize()), firstReplicaPool(&share), len(access.GetPassword().GetPassword())), nil
}

// errOrUnexpectedSuccess describes the outcome of a request that was expected to fail. It returns
// err if it is not nil, and otherwise the error "the request succeeded".
func errOrUnexpectedSuccess(err error) error {
	if err == nil {
		return errors.New("the request succeeded")
	}
	return err
}

// preferredURL returns the URL of the preferred export location.
func preferredURL(all []*cairnv1.ExportLocation) (string, error) {
	for _, l := range all {
		if l.GetPreferred() {
			return l.GetUrl(), nil
		}
	}
	return "", errors.New("it has no location where clients could reach it")
}

func firstReplicaPool(share *cairnv1.Share) string {
	if len(share.GetReplicas()) == 0 {
		return "no node"
	}
	replica := share.GetReplicas()[0]
	return replica.GetNode() + "/" + replica.GetPool()
}

// findShareServer returns the server that hosts the main share.
func (d *demo) findShareServer(ctx context.Context) (*local.Server, error) {
	var share cairnv1.Share
	if err := d.runCLI(ctx, &share, "share", "show", shareName); err != nil {
		return nil, err
	}
	if len(share.GetReplicas()) != 1 {
		return nil, fmt.Errorf("share %s: has %d replicas, want 1", shareName, len(share.GetReplicas()))
	}
	return d.cluster.Server(share.GetReplicas()[0].GetNode()), nil
}

func (d *demo) uploadSourceTree(ctx context.Context) (string, error) {
	start := time.Now()
	var err error
	if d.original, d.bytes, err = uploadTree(ctx, d.files, d.source, d.parallel); err != nil {
		return "", err
	}
	took := time.Since(start)
	d.current = manifest{}
	for name, sum := range d.original {
		d.current[name] = sum
	}
	return fmt.Sprintf("%d files, %s, in %s (%.0f files/s), each on disk before it was acknowledged\nsha256 of all: %s",
		len(d.original), cairn.FormatSize(d.bytes), roundDuration(took), float64(len(d.original))/took.Seconds(), d.original.digest()), nil
}

// quiescePattern matches the log line in which a server reports how long it quiesced writes for a
// snapshot.
var quiescePattern = regexp.MustCompile(`writers were held.* frozen=(\S+)`)

func (d *demo) takeSnapshot(ctx context.Context) (string, error) {
	if err := d.runCLI(ctx, nil, "snapshot", "create", shareName, snapshotName); err != nil {
		return "", err
	}
	host, err := d.findShareServer(ctx)
	if err != nil {
		return "", err
	}
	log, err := os.ReadFile(host.Log)
	if err != nil {
		return "", fmt.Errorf("log of %s: %w", host.Name, err)
	}
	found := quiescePattern.FindSubmatch(log)
	if found == nil {
		return "", fmt.Errorf("log of %s: does not say how long writers were held", host.Name)
	}
	return fmt.Sprintf("writers were held for %s, readers never (from %s)", found[1], d.relativePath(host.Log)), nil
}

func (d *demo) verifyDamagedFiles(ctx context.Context) (string, error) {
	got, _, bytes, err := downloadTree(ctx, d.files, d.parallel)
	if err != nil {
		return "", err
	}
	if err := d.current.compare(got).err(); err != nil {
		return "", err
	}
	if got.digest() == d.original.digest() {
		return "", errors.New("mismatch: the files are as they were uploaded, and should be damaged")
	}
	return fmt.Sprintf("%d files, %s\nsha256 of all: %s, was %s: %s",
		len(got), cairn.FormatSize(bytes), got.digest(), d.original.digest(), d.original.compare(got)), nil
}

// revertShare reverts the main share to its snapshot. It also starts the failover scenario in the
// background. That scenario waits for the revert to finish before it kills a server.
func (d *demo) revertShare(ctx context.Context) (string, error) {
	host, err := d.findShareServer(ctx)
	if err != nil {
		return "", err
	}
	ready := make(chan struct{})
	d.takeover = startFailoverScenario(ctx, d.cluster, host, ready)
	if err := d.runCLI(ctx, nil, "share", "revert", shareName, snapshotName, "--yes"); err != nil {
		return "", err
	}
	if err := d.cluster.AwaitServed(ctx, shareName); err != nil {
		return "", err
	}
	close(ready)
	return "the share is served again", nil
}

func (d *demo) verifyRevertedFiles(ctx context.Context) (string, error) {
	return d.verifyOriginalFiles(ctx, d.files)
}

// verifyOriginalFiles downloads all files and checks that names, directories and contents match the
// upload exactly.
func (d *demo) verifyOriginalFiles(ctx context.Context, files *dav.Client) (string, error) {
	got, dirs, bytes, err := downloadTree(ctx, files, d.parallel)
	if err != nil {
		return "", err
	}
	if err := d.original.compare(got).err(); err != nil {
		return "", err
	}
	for _, dir := range d.source.dirs {
		if !dirs[dir] {
			return "", fmt.Errorf("mismatch: directory %q is missing", dir)
		}
	}
	if len(dirs) != len(d.source.dirs) || bytes != d.bytes || got.digest() != d.original.digest() {
		return "", fmt.Errorf("mismatch: %d directories, %d bytes, sha256 %s; want %d, %d, %s",
			len(dirs), bytes, got.digest(), len(d.source.dirs), d.bytes, d.original.digest())
	}
	return fmt.Sprintf("%d files, %d directories, %s, all the same\nsha256 of all: %s", len(got), len(dirs), cairn.FormatSize(bytes), got.digest()), nil
}

func (d *demo) verifySnapshotIsIntactAndReadOnly(ctx context.Context) (string, error) {
	var access cairnv1.AllowAccessResponse
	if err := d.runCLI(ctx, &access, "snapshot", "allow", shareName, snapshotName, "user", userName); err != nil {
		return "", err
	}
	var snapshot cairnv1.Snapshot
	if err := d.runCLI(ctx, &snapshot, "snapshot", "show", shareName, snapshotName); err != nil {
		return "", err
	}
	url, err := preferredURL(snapshot.GetLocations())
	if err != nil {
		return "", err
	}
	files, err := d.dialWebDAV(url, access.GetPassword().GetPassword(), d.parallel)
	if err != nil {
		return "", err
	}
	defer files.Close()
	if err := files.Put(ctx, "new", strings.NewReader("x"), 1); dav.StatusOf(err) != http.StatusForbidden {
		return "", fmt.Errorf("a write into a snapshot was not refused: %w", errOrUnexpectedSuccess(err))
	}
	done, err := d.verifyOriginalFiles(ctx, files)
	return done + "\na write is refused", err
}

// restartServerAndVerifyFiles restarts the killed server, and verifies all files while that server
// catches up.
func (d *demo) restartServerAndVerifyFiles(ctx context.Context) (string, error) {
	if err := d.failover.Old.Start(); err != nil {
		return "", err
	}
	var state local.State
	var read string
	group, both := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		if err = d.cluster.AwaitUp(both, d.failover.Old); err == nil {
			state, err = d.cluster.Agree(both)
		}
		return err
	})
	group.Go(func() (err error) {
		read, err = d.verifyDamagedFiles(both)
		return err
	})
	if err := group.Wait(); err != nil {
		return "", err
	}
	return fmt.Sprintf("%s\nall three have digest %s at entry %d", read, state.Digest, state.Index), nil
}

func (d *demo) waitAndPrintFailoverResult(context.Context) (string, error) {
	done, err := d.takeover.waitForScenarioOutput()
	if done != "" {
		d.printf("%s", "      "+done)
	}
	return "the share's content matches what was acknowledged and reported", err
}

func (d *demo) deleteEverything(ctx context.Context) (string, error) {
	for _, command := range [][]string{
		{"snapshot", "delete", shareName, snapshotName},
		{"share", "delete", shareName, "--yes"},
	} {
		if err := d.runCLI(ctx, nil, command...); err != nil {
			return "", err
		}
	}
	d.takeover.out = d.out // The failover scenario has finished, so it can print directly instead of buffering.
	if err := d.takeover.deleteShare(ctx); err != nil {
		return "", err
	}
	if err := d.cluster.AwaitEmptyPools(ctx); err != nil {
		return "", err
	}
	state, err := d.cluster.Agree(ctx)
	return fmt.Sprintf("all three have digest %s at entry %d", state.Digest, state.Index), err
}
