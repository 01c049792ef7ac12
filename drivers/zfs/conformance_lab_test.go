//go:build lab

package zfs_test

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// newLabMachine creates a real zpool that is backed by a file.
func newLabMachine(t *testing.T) machine {
	dir := t.TempDir()
	disk := labdisk.New(t, 512<<20)
	m := machine{Runner: tool.NewMachine(), zpool: "tank", timeout: 10 * time.Minute, serial: new(atomic.Int64)}
	m.recorded = &transcript.Recorded{Tools: tool.NewMachine(), Shapes: readRecordedCommandShapes(t), T: t}
	m.export = func() (func() error, error) {
		_, err := m.runTool("zpool", "export", m.zpool)
		return func() error {
			_, err := m.runTool("zpool", "import", "-d", filepath.Dir(disk), m.zpool)
			return err
		}, err
	}
	_, err := m.runTool("zpool", "create", "-O", "mountpoint="+filepath.Join(dir, "tank"), m.zpool, disk)
	must(t, err)
	t.Cleanup(func() {
		_, err := m.runTool("zpool", "destroy", m.zpool)
		must(t, err)
	})
	return m
}

func TestLabConformance(t *testing.T) {
	h := newLabMachine(t).newHarness()
	h.Data = drivertest.WithoutEdgeCases(h.Data)
	drivertest.Conformance(t, h)
}

// TestLabCrashSweep tests the crash points that TestCrashSweep covers on the simulator.
func TestLabCrashSweep(t *testing.T) {
	drivertest.CrashSweep(t, newLabMachine(t).newHarness())
}

func TestLabExchangeWithDirPool(t *testing.T) {
	testExchangeWithDir(t, newLabMachine(t), automountTree{drivertest.Tree{Except: ".zfs"}})
}
