package ganesha

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFailedWriteIsNotReportedAsExternalEdit(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	f := &configFile{path: filepath.Join(dir, "ganesha.conf")}
	if err := f.setContents([]byte("ours"), nil); err == nil || f.wasEditedExternally() {
		t.Fatalf("without the directory: error %v, edited %v; want an error and no edit", err, f.wasEditedExternally())
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := f.writeBeforeStart(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(f.path, []byte("theirs"), 0o600); err != nil {
		t.Fatal(err)
	}
	if !f.wasEditedExternally() {
		t.Error("an edit after a successful write was not detected")
	}
}
