package node

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// fakeRunner maps each installed tool to its version output.
type fakeRunner map[string]string

// Run implements tool.Runner.
func (m fakeRunner) Run(_ context.Context, c tool.Cmd) (tool.Result, error) {
	if text, ok := m[c.Name]; ok {
		return tool.Result{Stdout: []byte(text)}, nil
	}
	return tool.Result{}, errors.New(c.Name + ": is not installed")
}

func TestStorageToolVersionsAreLogged(t *testing.T) {
	config := Config{ClientsConfig: ClientsConfig{NFS: &NFSConfig{Server: NFSGanesha}}, Pools: []PoolConfig{{Driver: DriverZFS}, {Driver: DriverZFS}, {Driver: "dir"}}}
	var out bytes.Buffer
	runner := fakeRunner{"ganesha.nfsd": "NFS-Ganesha Release = V9.16", "zfs": "zfs-2.1.11-1\nzfs-kmod-2.1.11-1\n"}
	logStorageToolVersions(t.Context(), Tools(config), runner, slog.New(slog.NewTextHandler(&out, nil)))
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	want := []string{"level=INFO OpenZFS version=2.1.11", "level=WARN NFS-Ganesha version=9.16 newer", "level=WARN nftables not installed"}
	compareLine := func(line, words string) int {
		for _, word := range strings.Fields(words) {
			if !strings.Contains(line, word) {
				return 1
			}
		}
		return 0
	}
	if slices.CompareFunc(lines, want, compareLine) != 0 {
		t.Errorf("log:\n%s\nwant lines with %q", out.String(), want)
	}
}
