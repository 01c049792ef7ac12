//go:build lab

package zfs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func TestLabDriverAvoidsKnownManilaBugs(t *testing.T) { runManilaDefectTests(t, newLabMachine(t)) }

func TestLabAdoptAndRelease(t *testing.T) { testAdoptAndRelease(newFixture(t, newLabMachine(t), nil)) }

func TestLabRevertPastNewerSnapshots(t *testing.T) { runRevertTests(t, newLabMachine(t)) }

func TestLabDeletionsFinish(t *testing.T) { runRemnantTests(t, newLabMachine(t)) }

func TestLabFullShare(t *testing.T) { testFullShare(newFixture(t, newLabMachine(t), nil)) }

func TestLabTuning(t *testing.T) { runTuningTests(t, newLabMachine(t)) }

func TestLabReplicationBetweenEncryptedPools(t *testing.T) {
	testReplicationBetweenEncryptedPools(t, newLabMachine(t))
}

func TestLabDriverHandlesZFSFaults(t *testing.T) {
	m := newLabMachine(t)
	runFaultTests(t, m)
	t.Run("hanging", func(t *testing.T) {
		f := newFixture(t, m, nil)
		f.mustCreate("r1", nil)
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, "zfs"), []byte("#!/bin/sh\nsleep 1000\n"), 0o755))
		path := os.Getenv("PATH")
		must(t, os.Setenv("PATH", dir+":"+path))
		f.expectCallsTimeOut()
		must(t, os.Setenv("PATH", path))
		f.mustStat("r1")
	})
}

// TestLabSuspendedPoolIsUnavailable makes every write to a zpool's disk fail, so that ZFS suspends
// the pool.
func TestLabSuspendedPoolIsUnavailable(t *testing.T) {
	dir := t.TempDir()
	disk := labdisk.New(t, 256<<20)
	m := machine{Runner: tool.NewMachine(), zpool: "bad", timeout: 10 * time.Minute, serial: new(atomic.Int64)}
	run := func(name string, args ...string) string {
		t.Helper()
		out, err := m.runTool(name, args...)
		must(t, err)
		return strings.TrimSpace(out)
	}
	loop := run("losetup", "-f", "--show", disk)
	defer run("losetup", "-d", loop)
	sectors := run("blockdev", "--getsz", loop)
	linear, broken := fmt.Sprintf("0 %s linear %s 0", sectors, loop), fmt.Sprintf("0 %s error", sectors)
	run("dmsetup", "create", "cairnbad", "--table", linear)
	defer run("dmsetup", "remove", "--retry", "cairnbad")
	run("zpool", "create", "-O", "mountpoint="+filepath.Join(dir, "bad"), "bad", "/dev/mapper/cairnbad")
	defer run("zpool", "destroy", "bad")
	table := func(table string) {
		t.Helper()
		run("dmsetup", "suspend", "--noflush", "--nolockfs", "cairnbad")
		run("dmsetup", "load", "cairnbad", "--table", table)
		run("dmsetup", "resume", "cairnbad")
	}
	t.Run("hung disk completes no I/O", func(t *testing.T) {
		f := newFixture(t, m, nil)
		count := func() uint64 {
			n, err := f.p.CountCompletedIO(t.Context())
			if err != nil {
				t.Error(err)
			}
			return n
		}
		run("dmsetup", "suspend", "--nolockfs", "cairnbad")
		checked := make(chan error, 1)
		go func() { checked <- f.p.CheckDisk(t.Context()) }()
		for !strings.Contains(run("cat", "/proc/spl/kstat/zfs/bad/txgs"), " S ") && len(checked) == 0 {
			count() // Wait until a transaction group is stuck in its commit.
		}
		first, second := count(), count()
		run("dmsetup", "resume", "cairnbad")
		must(t, <-checked)
		if last := count(); second != first || last <= second {
			t.Errorf("completed I/O: %d and %d while the disk hangs, %d afterwards", first, second, last)
		}
	})
	// With failmode=continue the kernel reports the health of the disks, so only the error from zfs
	// reveals the suspension.
	for failmode, text := range map[string]string{"wait": "is SUSPENDED", "continue": "is currently suspended"} {
		t.Run(failmode, func(t *testing.T) {
			run("zpool", "set", "failmode="+failmode, "bad")
			f := newFixture(t, m, nil)
			file := filepath.Join(f.mustCreate("r1", nil).Root, "file")
			table(broken)
			must(t, os.WriteFile(file, []byte("one"), 0o644))
			flushed := make(chan error, 1)
			// This flush blocks until the disk works again.
			go func() { _, err := m.runTool("zpool", "sync", "bad"); flushed <- err }()
			for deadline := time.Now().Add(time.Minute); ; {
				_, err := m.runTool("zfs", "list", "bad")
				if err != nil && strings.Contains(err.Error(), "suspended") {
					break
				}
				if time.Now().After(deadline) {
					t.Fatal("the pool is not suspended although its disk fails")
				}
			}
			f.expectAllCallsFail(text, cairn.ErrUnavailable)
			table(linear)
			run("zpool", "clear", "bad")
			must(t, <-flushed)
			f.expectContent(f.mustStat("r1").Root, "one")
			f.writeFile("r1", "two")
		})
	}
}
