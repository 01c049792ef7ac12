package fsm

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestImportersDoNotCompileTables measures the object file of a package that only names the
// state's types. It grows with each method of a generic type that they reach, and so does the
// compile time of every importer. See table.
func TestImportersDoNotCompileTables(t *testing.T) {
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-f", "{{.Export}}", "./testdata/importer")
	list.Env, list.Stderr = append(os.Environ(), "CGO_ENABLED=0"), t.Output()
	path, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	object, err := os.Stat(strings.TrimSpace(string(path)))
	if err != nil {
		t.Fatal(err)
	}
	const maxSize = 2_200_000
	if object.Size() > maxSize {
		t.Errorf("an empty importer compiles to %d bytes, want at most %d; replace generic methods with functions", object.Size(), maxSize)
	}
}
