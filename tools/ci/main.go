// Ci selects the checks that .ci/run runs. It compares the working tree with a snapshot of the last
// tree that passed, prints the selection with its reasons, and writes two files: the new snapshot,
// and the plan, with a line "step depth target" for each selected check.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
)

func main() {
	base := flag.String("base", "", "`FILE` with the snapshot of the last tree that passed; it may be missing")
	out := flag.String("out", ".", "`DIR` for the files plan and snapshot")
	flag.Parse()
	if err := writePlan(*base, *out); err != nil {
		fmt.Fprintln(os.Stderr, "ci:", err)
		os.Exit(1)
	}
}

func writePlan(baseFile, out string) error {
	base, err := readSnapshot(baseFile)
	if err != nil {
		return err
	}
	t, err := loadTree(".")
	if err != nil {
		return err
	}
	change := t.diffAgainstSnapshot(base)
	if base == nil {
		fmt.Printf("no run has passed on this machine (%s): every file counts as changed\n", baseFile)
	} else {
		fmt.Printf("files changed since the last run that passed: %d\n", len(change.files))
	}
	p := newPlan(t, change)
	fmt.Print(p.explain())
	encoded, err := json.Marshal(t.files)
	if err != nil {
		return err
	}
	return errors.Join(
		os.WriteFile(filepath.Join(out, "plan"), []byte(p.String()), 0o644),
		os.WriteFile(filepath.Join(out, "snapshot"), encoded, 0o644))
}
