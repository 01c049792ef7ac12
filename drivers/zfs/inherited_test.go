package zfs_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// createReplicasInEveryWay returns the names of the resulting datasets.
func (f *fixture) createReplicasInEveryWay() []string {
	f.createReplicaWithSnapshots("r1", nil)
	_, err := f.p.Clone(f.Context(), drivers.CreateSpec{ID: "clone", Epoch: 1, Size: gib / 8}, "r1", "s1")
	must(f.T, err)
	f.replicateSnapshot("r1", "standby", "s1", "")
	f.runZFS("create", f.s.dataset+"/theirs")
	_, err = f.p.Adopt(f.Context(), drivers.CreateSpec{ID: "adopted", Epoch: 1, Size: gib / 8}, "theirs")
	must(f.T, err)
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	return []string{"r1", "r1-aside-1", "clone", "standby", "adopted"}
}

// inheritSharing leaves datasets as release 0.4.0 created them.
func (f *fixture) inheritSharing(datasets ...string) {
	for _, name := range datasets {
		for _, property := range []string{"cairn:unshared", "sharenfs", "sharesmb"} {
			f.runZFS("inherit", property, f.s.dataset+"/"+name)
		}
	}
}

func (f *fixture) expectUnshared(datasets ...string) {
	f.Helper()
	for _, name := range datasets {
		if got := f.runZFS("get", "-Hp", "-o", "value,source", "sharenfs,sharesmb", f.s.dataset+"/"+name); got != "off\tlocal\noff\tlocal" {
			f.Errorf("sharenfs and sharesmb of %s: %q; want both off and local", name, got)
		}
	}
}

// expectNote checks that the pool's notes start with want, or that it has none if want is empty.
func (f *fixture) expectNote(want string) {
	f.Helper()
	info, err := f.p.Info(f.Context())
	must(f.T, err)
	if got := strings.Join(info.Notes, "\n"); !strings.HasPrefix(got, want) || want == "" && got != "" {
		f.Errorf("notes: %q; want %q", got, want)
	}
}

func TestReplicasDoNotInheritSharing(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, nil)
	f.expectUnshared(f.createReplicasInEveryWay()...)

	f.inheritSharing("r1", "r1-aside-1")
	f.openPool(func(cfg *zfs.Config) { cfg.Runner = fullPoolRunner{cfg.Runner} })
	if !f.mustStat("r1").Ready {
		t.Error("an old replica on a full zpool is not ready")
	}
	f.openPool(nil)
	f.mustStat("r1")
	f.expectUnshared("r1", "r1-aside-1")

	f.commands = nil
	if f.mustStat("r1"); slices.Contains(f.distinctCommandWords(), "set") {
		t.Errorf("Stat sets the properties again: %q", f.commands)
	}
}

// fullPoolRunner fails every "zfs set" for lack of space.
type fullPoolRunner struct{ zfs.Runner }

func (r fullPoolRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if c.Args[0] == "set" {
		return tool.Result{}, tool.NewExitError(c, 1, nil, []byte("cannot set property: out of space\n"))
	}
	return r.Runner.Run(ctx, c)
}

func TestUnsafePropertiesAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		inherited string
		create    map[string]string
		want      string
	}{
		"no sync":     {"sync=disabled", nil, cairn.WarningPrefix + "replicas inherit sync=disabled, so a power failure loses acknowledged writes; run on the node: zfs set sync=standard 'tank/t1'"},
		"no checksum": {"checksum=off", nil, cairn.WarningPrefix + "replicas inherit checksum=off"},
		"read-only":   {"readonly=on", nil, cairn.WarningPrefix + "replicas inherit readonly=on"},
		"deliberate":  {"sync=disabled", map[string]string{"sync": "disabled"}, "replicas are created with sync=disabled"},
		"stricter":    {"sync=always", nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			m, _ := newSimMachine(t)
			f := newFixture(t, m, func(cfg *zfs.Config) { cfg.CreateOptions = c.create })
			f.runZFS("set", c.inherited, m.zpool)
			f.expectNote(c.want)
		})
	}
}

func TestUnsafePropertiesOfOneReplicaAreReported(t *testing.T) {
	for unsafe, safe := range map[string]string{"sync=disabled": "sync=standard", "checksum=off": "checksum=on"} {
		t.Run(unsafe, func(t *testing.T) {
			m, _ := newSimMachine(t)
			f := newFixture(t, m, nil)
			warning := cairn.WarningPrefix + unsafe + " is set on 1 of the replicas"
			f.mustCreate("r1", nil)
			f.mustCreate("r2", nil)
			f.runZFS("set", unsafe, f.s.dataset+"/r2")
			f.mustStat("r2")
			f.expectNote(warning)
			f.runZFS("set", safe, f.s.dataset+"/r2")
			f.mustStat("r2")
			f.expectNote("")

			f.runZFS("set", unsafe, f.s.dataset+"/r1")
			_, err := f.p.List(f.Context()) // No actor observes an orphan.
			must(t, err)
			f.expectNote(warning)
			must(t, f.p.Delete(f.Context(), "r1", 1))
			_, err = f.p.Stat(f.Context(), "r1")
			f.expectError("Stat", err, cairn.ErrNotFound)
			f.expectNote("")
		})
	}
}
