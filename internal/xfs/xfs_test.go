package xfs_test

import (
	"context"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/xfs"
)

// release answers as a version of mkfs.xfs that this machine need not have.
type release struct {
	tool.Runner
	version string
}

func (r release) Run(context.Context, tool.Cmd) (tool.Result, error) {
	return tool.Result{Stdout: []byte("mkfs.xfs version " + r.version + "\n")}, nil
}

func TestCompatibleOptions(t *testing.T) {
	const some, all = "-i nrext64=0", "-i nrext64=0 -i exchange=0 -n parent=0"
	for version, want := range map[string]string{"5.13.0": "", "6.1.0": some, "6.9.0": some, "6.10.0": all, "6.18.0": all, "7.0.0": all} {
		if got, err := xfs.CompatibleOptions(t.Context(), release{version: version}); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, %v; want %q", version, got, err, want)
		}
	}
}
