package cli

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestForgetStates: --keep counts the backups of its own cluster only, whatever the name looks like.
func TestForgetStates(t *testing.T) {
	dir := t.TempDir()
	files := []string{"dc1-20261201T030000Z.cairn", "dc1-20261202T030000Z.cairn", "dc1-notes.cairn", "dc2-20261203T030000Z.cairn"}
	for _, name := range files {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := (&App{Stderr: io.Discard}).forgetStates(dir, "dc1", 1); err != nil {
		t.Fatal(err)
	}
	if left, err := fs.Glob(os.DirFS(dir), "*"); err != nil || !slices.Equal(left, files[1:]) {
		t.Errorf("left: %q, %v", left, err)
	}
}
