//go:build lab

package zfs_test

import (
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// expectExported checks which children of the pool's dataset are in the kernel's table of exports.
func (f *fixture) expectExported(want bool, datasets ...string) {
	f.Helper()
	table, err := f.s.runTool("exportfs", "-s")
	must(f.T, err)
	for _, name := range datasets {
		if strings.Contains(table, f.s.dataset+"/"+name+" ") != want {
			f.Errorf("%s: want exported=%t in:\n%s", name, want, table)
		}
	}
}

func TestLabZFSExportsNoReplica(t *testing.T) {
	must(t, os.MkdirAll("/etc/exports.d", 0o755))
	f := newFixture(t, newLabMachine(t), nil)
	f.runZFS("set", "sharenfs=rw=127.0.0.2", f.s.dataset)
	f.runZFS("create", f.s.dataset+"/unmanaged")
	all := f.createReplicasInEveryWay()
	f.expectUnshared(all...)
	f.expectExported(false, all...)
	f.runZFS("set", "sharenfs=rw=127.0.0.3", f.s.dataset)
	f.expectExported(false, all...)

	f.inheritSharing("r1", "r1-aside-1", "standby")
	f.runZFS("set", "sharenfs=rw=127.0.0.4", f.s.dataset+"/clone")
	f.expectExported(true, "r1", "r1-aside-1", "standby", "clone")
	f.mustStat("r1")
	f.expectExported(false, "r1", "r1-aside-1")
	_, err := f.p.List(t.Context())
	must(t, err)
	f.expectExported(false, all...)
	f.expectExported(true, "unmanaged")
}

func TestLabEnclosingExportIsReported(t *testing.T) {
	must(t, os.MkdirAll("/etc/exports.d", 0o755))
	elsewhere := t.TempDir()
	f := newFixture(t, newLabMachine(t), nil)
	const warning = cairn.WarningPrefix + "dataset tank: its "
	for _, step := range []struct{ dataset, property, want string }{
		{"tank", "sharenfs=on", warning + "sharenfs"},
		{"tank", "sharenfs=rw=127.0.0.2,crossmnt", warning + "sharenfs"},
		{"tank", "sharenfs=rw=127.0.0.2", ""},
		{"tank", "sharesmb=on", warning + "sharesmb"},
		{f.s.dataset, "mountpoint=" + elsewhere, ""},
	} {
		// Without a running Samba, zfs sets sharesmb and then fails.
		if _, err := f.s.runTool("zfs", "set", step.property, step.dataset); step.property != "sharesmb=on" {
			must(t, err)
		}
		f.expectNote(step.want)
	}
}

func TestLabLastUse(t *testing.T) {
	f := newFixture(t, newLabMachine(t), nil)
	for _, at := range []string{"", "2026-01-02T03:04:05.000000006Z", "2026-01-02T03:05:05.000000000Z"} {
		if at != "" {
			must(t, f.p.WriteLastUse(t.Context(), at))
		}
		f.openPool(nil)
		if got, err := f.p.ReadLastUse(t.Context()); err != nil || got != at {
			t.Errorf("ReadLastUse() = %q, %v; want %q", got, err, at)
		}
	}
}
