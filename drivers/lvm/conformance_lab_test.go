//go:build lab

package lvm_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// newLabMachine creates a volume group with a thin pool on an in-memory disk.
func newLabMachine(t *testing.T) machine { return newLabMachineWithSize(t, 1<<30, "512m") }

func newLabMachineWithSize(t *testing.T, disk int64, pool string) machine {
	m := machine{Runner: tool.NewMachine(), group: "lab-vg", patience: 10 * time.Minute}
	run := func(name string, args ...string) string {
		t.Helper()
		result, err := m.Run(t.Context(), tool.Cmd{Name: name, Args: args})
		must(t, err)
		return strings.TrimSpace(string(result.Stdout))
	}
	m.disk = run("losetup", "-f", "--show", labdisk.New(t, disk))
	t.Cleanup(func() {
		_, err := m.runLVM("vgremove", "-f", m.group)
		must(t, err)
		_, err = m.Run(context.Background(), tool.Cmd{Name: "losetup", Args: []string{"-d", m.disk}})
		must(t, err)
	})
	run("vgcreate", "--devices", m.disk, m.group, m.disk)
	run("lvcreate", "--devices", m.disk, "-y", "--type", "thin-pool", "-L", pool, "-n", "pool", m.group)
	run("lvchange", "--devices", m.disk, "--errorwhenfull", "y", m.group+"/pool")
	m.disks.Written = m.visitMappedRanges
	return m
}

var mappedRangePattern = regexp.MustCompile(`<same begin="(\d+)" length="(\d+)"/>`)

// visitMappedRanges calls visit for the ranges that the thin pool has mapped for a device. Reading
// a whole device would take a second under emulation.
func (m machine) visitMappedRanges(root string, visit func(start, end int64) error) error {
	run := func(name string, args ...string) ([]byte, error) {
		result, err := m.Run(context.Background(), tool.Cmd{Name: name, Args: args})
		return result.Stdout, err
	}
	group := strings.ReplaceAll(m.group, "-", "--")
	dm := group + "-pool"
	table, err := run("dmsetup", "table", group+"-"+strings.ReplaceAll(filepath.Base(root), "-", "--"))
	if err != nil {
		return err
	}
	id := strings.Fields(string(table))[4] // Fields: start, length, "thin", pool device, thin device ID.
	f, err := os.Open(root)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return err
	}
	if _, err := run("dmsetup", "message", dm+"-tpool", "0", "reserve_metadata_snap"); err != nil {
		return err
	}
	out, err := run("thin_delta", "-m", "--thin1", id, "--thin2", id, "/dev/mapper/"+dm+"_tmeta")
	if _, releaseErr := run("dmsetup", "message", dm+"-tpool", "0", "release_metadata_snap"); err != nil || releaseErr != nil {
		return errors.Join(err, releaseErr)
	}
	for _, found := range mappedRangePattern.FindAllSubmatch(out, -1) {
		begin, _ := strconv.ParseInt(string(found[1]), 10, 64)
		length, _ := strconv.ParseInt(string(found[2]), 10, 64)
		if err := visit(begin<<16, (begin+length)<<16); err != nil {
			return err
		}
	}
	return nil
}

// TestLabConformance runs the conformance clause that depends most on the real tools.
// TestLabNBDWritesReachLogicalVolume covers the other tools, and
// TestLabThinVolumeConformanceSweep runs every clause.
func TestLabConformance(t *testing.T) {
	h := newLabMachine(t).newHarness()
	h.Clauses = []string{"send: what is sent is what is received"}
	drivertest.Conformance(t, h)
}

// TestLabThinVolumeConformanceSweep runs the whole conformance suite. It takes minutes under
// emulation, so only `make lab-sweep` runs it.
func TestLabThinVolumeConformanceSweep(t *testing.T) {
	drivertest.Conformance(t, newLabMachine(t).newHarness())
}
