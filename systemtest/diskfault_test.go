package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/disk"
	"github.com/cairn-storage/cairn/chaos/local"
)

// faultyCluster is a cluster whose disks fail on demand.
type faultyCluster struct {
	*cluster
	disks map[string]*disk.Disk // keyed by server name
}

// withFaultyDisks runs body with a share and n servers whose data directories are on
// fault-injecting disks.
func withFaultyDisks(t *testing.T, n int, body func(t *testing.T, f *faultyCluster)) {
	t.Helper()
	withFaultyDisksAt(t, n, (*local.Server).Disk, func(t *testing.T, f *faultyCluster) {
		f.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
		f.mustSucceed(f.writeCounter(t.Context(), "docs", 0))
		body(t, f)
	})
}

// withFaultyDisksAt runs body with n servers, each with a fault-injecting disk mounted at the
// directory that mountPoint returns. It requires FUSE.
func withFaultyDisksAt(t *testing.T, n int, mountPoint func(*local.Server) string, body func(t *testing.T, f *faultyCluster)) {
	t.Helper()
	withMountNamespace(t, func(t *testing.T) {
		f := &faultyCluster{disks: map[string]*disk.Disk{}}
		// Cleanups run in reverse order: kill the servers, close the disks, and remove the
		// temporary directory last.
		t.TempDir()
		t.Cleanup(func() {
			for _, d := range f.disks {
				if err := d.Close(); err != nil {
					t.Error(err)
				}
			}
		})
		f.cluster = newCluster(t)
		for range n {
			s, err := f.Prepare()
			f.mustSucceed(err)
			f.disks[s.Name] = mountFaultyDisk(t, mountPoint(s))
		}
		// Clear the faults first, because a process that is blocked on a hung disk cannot be
		// killed.
		t.Cleanup(func() {
			for _, d := range f.disks {
				d.Set(disk.Fault{})
			}
		})
		f.mustSucceed(f.Start(t.Context(), n))
		body(t, f)
	})
}

// mountFaultyDisk mounts a fault-injecting disk on a directory. The caller must close the disk
// after the servers have exited.
func mountFaultyDisk(t *testing.T, at string) *disk.Disk {
	t.Helper()
	backing := at + ".backing"
	if err := os.MkdirAll(backing, 0o700); err != nil {
		t.Fatal(err)
	}
	d, err := disk.Mount(backing, at)
	if err != nil {
		t.Skipf("cannot mount a FUSE file system: %v; run as root, with /dev/fuse", err)
	}
	return d
}

// TestHungLeaderDiskCausesElection hangs the leader's disk. Another server must become leader and
// accept writes within 5 s. When the disk recovers, the old leader rejoins as a follower.
func TestHungLeaderDiskCausesElection(t *testing.T) {
	t.Parallel()
	withFaultyDisks(t, 3, func(t *testing.T, f *faultyCluster) {
		old := f.leaderServer()
		startedAt := time.Now()
		f.disks[old.Name].Set(disk.Fault{Hang: true})
		f.writeViaOtherServers(old, 1)
		took := time.Since(startedAt)
		t.Logf("the leader's disk hung; first write elsewhere after %s", took.Round(time.Millisecond))
		if took > 5*time.Second {
			t.Errorf("took %s, want at most 5 s", took)
		}
		f.disks[old.Name].Set(disk.Fault{})
		f.awaitRecovery(old, 1)
	})
}

// TestPromotionRecoversFromHungPool hangs the disk under the active replica of a share with manual
// failover. The share blocks and `cairn why` reports the reason. An operator then forces a
// promotion. When the disk recovers, the old active replica syncs as a standby.
func TestPromotionRecoversFromHungPool(t *testing.T) {
	t.Parallel()
	withFaultyDisksAt(t, 3, (*local.Server).PoolDir, func(t *testing.T, f *faultyCluster) {
		s := f.createShareWithFailoverPolicy("manual", "300ms", "docs", "64MiB", 2)
		s.writeFile("first", "one")
		s.awaitNoReplicationLag()
		old := s.activeServer()
		f.disks[old.Name].Set(disk.Fault{Hang: true})
		files, err := s.dialActiveReplica(t.Context())
		f.mustSucceed(err)
		defer files.Close()
		if err := files.Put(t.Context(), "second", strings.NewReader("two"), 3); err == nil {
			t.Error("a write was acknowledged although the disk is hung")
		}
		s.mustRun(nil, "snapshot", "create", "docs", "meanwhile", "--wait=false")
		f.waitUntil(30*time.Second, "an explanation", func(context.Context) (bool, error) {
			why := f.runCLI("why", "share/docs")
			if strings.Contains(why.stdout, "node "+old.Name+" has been working on it for") || strings.Contains(why.stdout, "does not complete I/O") {
				return true, nil
			}
			return false, errors.New(why.stdout + why.stderr)
		})
		s.mustRun(nil, "share", "promote", "docs", "--force", "--yes")
		s.writeFile("third", "three")
		if s.activeServer() == old {
			t.Errorf("the share is still served by %s", old.Name)
		}
		f.disks[old.Name].Set(disk.Fault{})
		s.awaitReplicasInSync(2)
		s.expectFile("first", "one")
		s.expectFile("third", "three")
	})
}

// TestFailedPoolCausesFailover makes every write to the disk under the active replica fail. A standby
// takes over, and keeps its role when the disk recovers.
func TestFailedPoolCausesFailover(t *testing.T) {
	t.Parallel()
	withFaultyDisksAt(t, 3, (*local.Server).PoolDir, func(t *testing.T, f *faultyCluster) {
		s := f.createShareWithFailoverPolicy("auto", "300ms", "docs", "64MiB", 2)
		s.writeFile("first", "one")
		s.awaitNoReplicationLag()
		old := s.activeServer()
		f.disks[old.Name].Set(disk.Fault{Err: syscall.EIO})
		f.awaitStatusOutput("*", "pool/"+old.Name, "its disk returns errors")
		s.writeFile("second", "two")
		f.disks[old.Name].Set(disk.Fault{})
		f.awaitStatusOutput("default", "is healthy")
		if s.activeServer() == old {
			t.Errorf("the share is served by %s again", old.Name)
		}
		s.expectFile("first", "one")
		s.expectFile("second", "two")
	})
}

// TestFailingLeaderDiskCausesElection makes every write to the leader's disk fail. Another server
// becomes leader. The old leader logs the error, keeps running, and rejoins when the disk recovers.
func TestFailingLeaderDiskCausesElection(t *testing.T) {
	t.Parallel()
	withFaultyDisks(t, 3, func(t *testing.T, f *faultyCluster) {
		old := f.leaderServer()
		startedAt := time.Now()
		f.disks[old.Name].Set(disk.Fault{Err: syscall.EIO})
		f.writeViaOtherServers(old, 1)
		t.Logf("the leader's disk failed; first write elsewhere after %s", time.Since(startedAt).Round(time.Millisecond))
		log, err := os.ReadFile(old.Log)
		f.mustSucceed(err)
		if !bytes.Contains(log, []byte(syscall.EIO.Error())) {
			t.Errorf("the log of %s lacks the disk error", old.Name)
		}
		if bytes.Contains(log, []byte("goroutine ")) || !old.Running() {
			t.Errorf("%s has crashed; its last log line is %s", old.Name, old.LastLine())
		}
		f.disks[old.Name].Set(disk.Fault{})
		f.awaitRecovery(old, 1)
	})
}

// TestSlowFollowerDiskDoesNotDelayOthers delays every disk operation of a follower by 300 ms. The
// other servers must not wait for it.
func TestSlowFollowerDiskDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	withFaultyDisks(t, 3, func(t *testing.T, f *faultyCluster) {
		leader := f.leaderServer()
		var slow *local.Server
		for _, s := range f.Servers() {
			if s != leader {
				slow = s
			}
		}
		f.disks[slow.Name].Set(disk.Fault{Delay: 300 * time.Millisecond})
		for n := range 20 {
			f.mustSucceed(f.writeCounterAt(t.Context(), leader, "docs", n))
		}
		f.disks[slow.Name].Set(disk.Fault{})
		f.awaitRecovery(slow, 19)
	})
}

// TestCommitsSurviveLossOfUnsyncedWrites kills all servers and drops or tears their unsynced
// writes. Every acknowledged change must survive.
func TestCommitsSurviveLossOfUnsyncedWrites(t *testing.T) {
	t.Parallel()
	for _, torn := range []bool{false, true} {
		t.Run(fmt.Sprintf("torn=%t", torn), func(t *testing.T) {
			withFaultyDisks(t, 3, func(t *testing.T, f *faultyCluster) {
				n := 0
				for range 5 {
					ctx, cancel := context.WithCancel(t.Context())
					done := make(chan int)
					go func() { // Commit changes sequentially until all servers are dead.
						last := n
						for f.writeCounter(ctx, "docs", last+1) == nil {
							last++
						}
						done <- last
					}()
					sleepContext(t.Context(), 300*time.Millisecond)
					for _, s := range f.Servers() {
						f.mustSucceed(s.Kill())
					}
					cancel()
					n = <-done
					lost := 0
					for _, s := range f.Servers() {
						files, err := f.disks[s.Name].DropUnsynced(torn)
						f.mustSucceed(err)
						lost += files
						f.mustSucceed(s.Start())
					}
					t.Logf("last acknowledged change: %d; %d files lost unsynced writes", n, lost)
					for _, s := range f.Servers() {
						f.mustSucceed(f.AwaitUp(t.Context(), s))
						got, err := f.readCounter(t.Context(), s, "docs")
						f.mustSucceed(err)
						if got < n || got > n+1 {
							t.Fatalf("%s reads change %d, but change %d was acknowledged", s.Name, got, n)
						}
						n = max(n, got)
					}
					f.awaitSameState()
				}
			})
		})
	}
}

// writeViaOtherServers sets the test counter in the share's metadata to n. It retries through all
// servers except the given one until the write commits.
func (f *faultyCluster) writeViaOtherServers(old *local.Server, n int) {
	f.t.Helper()
	var others []*local.Server
	for _, s := range f.Servers() {
		if s != old {
			others = append(others, s)
		}
	}
	attempt := 0
	f.waitUntil(30*time.Second, "a write elsewhere", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		attempt++
		err := f.writeCounterAt(ctx, others[attempt%2], "docs", n)
		return err == nil, err
	})
}

// awaitRecovery restarts the server if it has exited, and waits until it is up. The server must
// then have the same state as the others, with the test counter at n.
func (f *faultyCluster) awaitRecovery(s *local.Server, n int) {
	f.t.Helper()
	if !s.Running() {
		f.t.Logf("%s has exited: %s", s.Name, s.LastLine())
		f.mustSucceed(s.Start())
	}
	f.mustSucceed(f.AwaitUp(f.t.Context(), s))
	f.awaitSameState()
	if got, err := f.readCounter(f.t.Context(), s, "docs"); err != nil || got != n {
		f.t.Errorf("%s reads change %d (%v), want %d", s.Name, got, err, n)
	}
}

// TestAcknowledgedChangesSurvivePowerLoss keeps all data of a server on one ext4 image. After each
// acknowledged operation it copies the image, which omits data that is only in the page cache. A
// server that starts from the copy must have every acknowledged change.
func TestAcknowledgedChangesSurvivePowerLoss(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		if os.Geteuid() != 0 {
			t.Skip("needs a loop device: run as root")
		}
		c := newCluster(t)
		s, err := c.Prepare()
		c.mustSucceed(err)
		image := filepath.Join(t.TempDir(), "image")
		c.mustSucceed(os.WriteFile(image, nil, 0o600))
		c.mustSucceed(os.Truncate(image, 256<<20))
		if err := execCommand("mkfs.ext4", "-q", "-F", "-m", "0", image); err != nil {
			t.Skip(err)
		}
		disk := filepath.Join(s.Dir, "ext4")
		c.mustSucceed(os.Mkdir(disk, 0o700))
		mountImage(t, image, disk)
		for _, dir := range []string{s.Disk(), s.PoolDir()} {
			c.mustSucceed(os.RemoveAll(dir))
			c.mustSucceed(os.Mkdir(filepath.Join(disk, filepath.Base(dir)), 0o700))
			c.mustSucceed(os.Symlink(filepath.Join(disk, filepath.Base(dir)), dir))
		}
		c.mustSucceed(c.Start(t.Context(), 1))
		docs := c.createShare("docs", "64MiB")
		content := strings.Repeat("acknowledged ", 10_000)
		changes := 0
		for round, change := range []struct {
			name string
			do   func()
		}{
			{"upload", func() { c.putFile(docs, "file", []byte(content)) }},
			{"directory", func() { c.mustSucceed(docs.files.Mkdir(t.Context(), "d")); c.putFile(docs, "d/file", []byte(content)) }},
			{"move", func() { c.mustSucceed(docs.files.Move(t.Context(), "d", "e")) }},
			{"snapshot", func() { c.mustRun(nil, "snapshot", "create", "docs", "s") }},
			{"overwritten", func() { c.putFile(docs, "file", []byte("other")) }},
			{"revert", func() { c.mustRun(nil, "share", "revert", "docs", "s", "--yes") }},
			{"clone", func() {
				c.mustRun(nil, "share", "create", "copy", "--from-snapshot", "docs/s")
				c.mustRun(nil, "access", "allow", "copy", "ip", "127.0.0.0/8", "rw")
			}},
			{"deleted", func() { c.mustSucceed(docs.files.Delete(t.Context(), "e")) }},
		} {
			change.do()
			changes = round + 1
			c.mustSucceed(c.writeCounter(t.Context(), "docs", changes))
			// Stop the server first. A copy taken during writes is inconsistent: its journal can be
			// older than the data that depends on it.
			c.mustSucceed(s.Signal(syscall.SIGSTOP))
			after := fmt.Sprintf("%s.%d", image, round)
			// Copy only the blocks that reached the disk.
			c.mustSucceed(execCommand("cp", "--sparse=always", image, after))
			c.mustSucceed(s.Kill())
			c.mustSucceed(syscall.Unmount(disk, 0))
			mountImage(t, after, disk)
			image = after
			c.mustSucceed(s.Start())
			c.mustSucceed(c.AwaitUp(t.Context(), s))
			c.waitUntil(convergenceTimeout, "convergence after power loss following "+change.name, c.isConvergedWithReplicas)
			if got, err := c.readCounter(t.Context(), s, "docs"); err != nil || got != changes {
				t.Errorf("power lost after %s: change %d (%v), want %d", change.name, got, err, changes)
			}
			want := content
			if change.name == "overwritten" {
				want = "other"
			}
			if got := string(c.getFile(docs, "file")); got != want {
				t.Errorf("power lost after %s: the file has %d bytes, want %d", change.name, len(got), len(want))
			}
		}
		if _, err := readDAVFile(t.Context(), docs.files, "e/file"); err == nil {
			t.Error("a deleted directory reappeared")
		}
		c.mustSucceed(s.Kill())
		c.mustSucceed(syscall.Unmount(disk, 0))
	})
}

// mountImage mounts an ext4 image with options that prevent automatic flushes during the test.
func mountImage(t *testing.T, image, at string) {
	t.Helper()
	if err := execCommand("mount", "-o", "loop,commit=600,noauto_da_alloc", image, at); err != nil {
		t.Skip(err)
	}
}
