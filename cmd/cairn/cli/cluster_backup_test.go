package cli

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestPruneClusterBackupsIgnoresOtherClusters checks that --keep counts only this cluster's
// backups, even if another cluster has a similar name.
func TestPruneClusterBackupsIgnoresOtherClusters(t *testing.T) {
	dir := t.TempDir()
	files := []string{"dc1-20261201T030000Z.cairn", "dc1-20261202T030000Z.cairn", "dc1-notes.cairn", "dc2-20261203T030000Z.cairn"}
	for _, name := range files {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := (&App{Stderr: io.Discard}).pruneClusterBackups(dir, "dc1", 1); err != nil {
		t.Fatal(err)
	}
	if left, err := fs.Glob(os.DirFS(dir), "*"); err != nil || !slices.Equal(left, files[1:]) {
		t.Errorf("remaining backups = %q, %v", left, err)
	}
}
