package lvm_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
)

func hasWarning(info drivers.Info, text string) bool {
	return slices.ContainsFunc(info.Notes, func(note string) bool {
		return strings.HasPrefix(note, cairn.WarningPrefix) && strings.Contains(note, text)
	})
}

func TestMissingKernelModuleDisablesSnapshots(t *testing.T) {
	m, _, remove := newSimMachine(t, gib)
	t.Cleanup(remove)
	thin, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	thick, err := lvm.OpenThick(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	for name, pool := range map[string]interface {
		drivers.Pool
		SetSysfsRoot(string)
	}{"thin": thin, "thick": thick} {
		sys := t.TempDir()
		pool.SetSysfsRoot(sys)
		for _, isMissing := range []bool{true, false} {
			info, err := pool.Info(t.Context())
			must(t, err)
			if slices.Contains(info.Lacks, cairn.CapSnapshot) != isMissing || hasWarning(info, "modprobe dm-snapshot") != isMissing {
				t.Errorf("%s, module missing: %t: lacks %v, notes %q", name, isMissing, info.Lacks, info.Notes)
			}
			must(t, os.MkdirAll(filepath.Join(sys, "module", "dm_snapshot"), 0o755))
		}
	}
}

// otherThinDelta is a Runner that simulates another version of thin_delta, or its absence.
type otherThinDelta struct {
	lvm.Runner
	version string
}

func (r *otherThinDelta) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	switch {
	case c.Name != "thin_delta":
		return r.Runner.Run(ctx, c)
	case r.version == "":
		return tool.Result{}, fmt.Errorf("thin_delta: %w", cairn.ErrNotSupported)
	}
	return tool.Result{Stdout: []byte(r.version + "\n")}, nil
}

func TestFaultyThinDeltaIsRejected(t *testing.T) {
	l := newFixture(t)
	sys := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(sys, "module", "dm_snapshot"), 0o755))
	for version, isRejected := range map[string]bool{
		"": true, "0.9.0": false, "thin_delta 0.9.0": true, "thin_delta 1.0.1": true, "thin_delta 1.0.5": true, "1.0.4-1.el9": true,
		"thin_delta 1.0.6": false, "1.0.12": false, "1.1.0": false,
	} {
		m, tools := l.m, &otherThinDelta{l.m.Runner, version}
		m.Runner = tools
		p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
		must(t, err)
		p.SetSysfsRoot(sys)
		info, err := p.Info(t.Context())
		must(t, err)
		err = p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: "s1"}, io.Discard)
		if errors.Is(err, cairn.ErrNotSupported) != isRejected || slices.Contains(info.Lacks, cairn.CapReplicate) != isRejected || hasWarning(info, "thin-provisioning-tools") != isRejected {
			t.Errorf("version %q: Send: %v, lacks %v, notes %q; want it rejected: %t", version, err, info.Lacks, info.Notes, isRejected)
		}
		tools.version = "1.1.0"
		if err := p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: "s1"}, io.Discard); err != nil {
			t.Errorf("Send after an upgrade from %q: %v", version, err)
		}
	}
}
