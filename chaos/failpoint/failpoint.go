// Package failpoint kills the process with SIGKILL at a point in the code that a test selects. It
// is linked only into the test binary that `make failpoints` builds. In the product a failpoint is
// a comment, `// failpoint: NAME`, which the overlay command turns into a call of this package.
//
// The package communicates with the test through files in one directory, because the process may be
// any server of a cluster or a short-lived command. Its state is global, so that the instrumented
// code does not have to pass it around.
package failpoint

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// Variable is the environment variable that names the control directory. If it is unset, failpoints
// do nothing.
const Variable = "CAIRN_FAILPOINTS"

// Names of the files in the control directory.
const (
	// Armed is the file that names the armed failpoint. The first process to reach that failpoint
	// renames the file and kills itself.
	Armed = "armed"
	// Killed is the prefix of the file name that records a kill. A process renames the Armed file
	// to this prefix plus its PID before it kills itself.
	Killed = "killed-"
	// Reached is the file that lists the failpoints reached, one per line and once per process.
	Reached = "reached"
)

var (
	dir  = os.Getenv(Variable)
	seen sync.Map // names of the failpoints that this process has reached
)

// At records that the named failpoint was reached, and kills the process if that failpoint is
// armed.
func At(name string) {
	if dir == "" {
		return
	}
	if _, reached := seen.LoadOrStore(name, true); !reached {
		recordReached(name)
	}
	armed := filepath.Join(dir, Armed)
	if text, err := os.ReadFile(armed); err != nil || string(text) != name {
		return // This failpoint is not armed, or another process has just triggered it.
	}
	if os.Rename(armed, filepath.Join(dir, fmt.Sprint(Killed, os.Getpid()))) != nil {
		return
	}
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {} // Block until the signal arrives.
}

// In is like At, but for a failpoint that has one variant per value. The variant's name is the
// given name, a hyphen and the value.
func In(name string, value any) { At(name + "-" + Spell(fmt.Sprint(value))) }

// Spell formats a value for use in a failpoint name, replacing spaces with hyphens.
func Spell(value string) string { return strings.ReplaceAll(value, " ", "-") }

func recordReached(name string) {
	file, err := os.OpenFile(filepath.Join(dir, Reached), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		_, err = file.WriteString(name + "\n")
	}
	if err != nil {
		// Panic, because the test is meaningless if it cannot see which failpoints were reached.
		panic(fmt.Sprintf("failpoint %s: %v", name, err))
	}
	_ = file.Close() // The line only needs to reach the page cache.
}
