package bugs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// root is the module's root directory.
const root = "../.."

func loadBugs(t *testing.T) (all []*bug) {
	t.Helper()
	paths, err := filepath.Glob("*.patch")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		b, err := readBug(path)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, b)
	}
	return all
}

// TestEveryBugPatchApplies checks that each patch applies to the current sources, has a row in the
// README, and names an existing test.
func TestEveryBugPatchApplies(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range loadBugs(t) {
		t.Run(b.name, func(t *testing.T) {
			if b.description == "" || b.pkg == "" || b.run == "" || b.finds == nil {
				t.Error("the header lacks Bug, Search or Finds")
			}
			if row := fmt.Sprintf("| `%s` | %s |", b.name, b.description); !strings.Contains(string(readme), row) {
				t.Errorf("README.md has no row %q", row)
			}
			for name, text := range b.patchedSources(t) {
				if _, err := parser.ParseFile(token.NewFileSet(), name, text, 0); err != nil {
					t.Error(err)
				}
			}
			sources, err := filepath.Glob(filepath.Join(root, b.pkg, "*_test.go"))
			if err != nil || len(sources) == 0 {
				t.Fatalf("%s has no tests: %v", b.pkg, err)
			}
			for _, test := range strings.Split(b.run, "|") {
				if !slices.ContainsFunc(sources, func(file string) bool {
					text, err := os.ReadFile(file)
					return err == nil && bytes.Contains(text, []byte("\nfunc "+test+"("))
				}) {
					t.Errorf("%s has no %s", b.pkg, test)
				}
			}
		})
	}
}

// TestEveryBugCompiles checks that the patched sources compile, because a bug that does not compile
// proves nothing. With CAIRN_BUGS=sample it compiles a quarter of the bugs.
func TestEveryBugCompiles(t *testing.T) {
	selection := os.Getenv("CAIRN_BUGS")
	if selection == "" {
		t.Skip("recompiles much of the project for every bug: run make bugs")
	}
	all := loadBugs(t)
	if selection == "sample" {
		all = sampleBugs(t, all, 4)
	}
	if selection == "all" { // TestRepro compiles the others.
		all = slices.DeleteFunc(all, func(b *bug) bool { return b.timeToFind != "" })
	}
	for _, b := range testshard.Select(t, all) {
		t.Run(b.name, func(t *testing.T) {
			packages := map[string]bool{}
			for _, file := range b.files {
				packages["./"+path.Dir(file.path)] = true
			}
			args := append([]string{"build", "-overlay", b.writeOverlay(t)}, slices.Sorted(maps.Keys(packages))...)
			if out, err := runCommand(t.Context(), root, nil, "go", args...); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// TestRepro checks that the test suite detects deliberately planted bugs. Each bug is a patch that
// names the test that must fail. CAIRN_BUGS lists the bugs to plant: "all" selects every bug that
// is found quickly, and "sample" selects an eighth of those.
func TestRepro(t *testing.T) {
	selection := os.Getenv("CAIRN_BUGS")
	if selection == "" {
		t.Skip("slow: run make repro-NAME or make bugs")
	}
	all := loadBugs(t)
	budget := 10 * time.Minute
	if selection == "sample" || selection == "all" {
		all = slices.DeleteFunc(all, func(b *bug) bool { return b.timeToFind == "" })
		if selection == "sample" {
			all = sampleBugs(t, all, 8)
		}
	} else {
		all = slices.DeleteFunc(all, func(b *bug) bool { return !slices.Contains(strings.Split(selection, ","), b.name) })
		if len(all) == 0 {
			t.Fatalf("no bug is called %s", selection)
		}
	}
	for _, b := range testshard.Select(t, all) {
		t.Run(b.name, func(t *testing.T) { b.requireTestDetectsBug(t, budget) })
	}
}

// sampleBugs returns every n-th bug, starting at an offset that depends on the test seed.
func sampleBugs(t *testing.T, all []*bug, n uint64) []*bug {
	t.Helper()
	seed := testseed.Get(t)
	var some []*bug
	for i, b := range all {
		if uint64(i)%n == seed%n {
			some = append(some, b)
		}
	}
	t.Logf("%d of %d bugs", len(some), len(all))
	return some
}

// requireTestDetectsBug reruns the test that should detect the planted bug, with new seeds, until
// it fails with the expected message. It fails t if that takes longer than budget.
func (b *bug) requireTestDetectsBug(t *testing.T, budget time.Duration) {
	search := filepath.Join(t.TempDir(), "search")
	if out, err := runCommand(t.Context(), root, nil, "go", "test", "-c", "-tags", "bugs", "-overlay", b.writeOverlay(t), "-o", search, "./"+b.pkg); err != nil {
		t.Fatalf("the search does not compile: %v\n%s", err, out)
	}
	// The rapid library saves failing cases next to the test. Remove them, because the planted bug
	// caused them.
	rapidDir := filepath.Join(root, b.pkg, "testdata", "rapid")
	if _, err := os.Stat(rapidDir); errors.Is(err, fs.ErrNotExist) {
		t.Cleanup(func() { _ = os.RemoveAll(rapidDir) })
	}
	ctx, cancel := context.WithTimeout(t.Context(), budget)
	defer cancel()
	began := time.Now()
	first := testseed.Get(t)
	for tries := uint64(1); ; tries++ {
		// Space the seeds 1000 apart, because each test run also uses the seeds that follow its
		// own.
		seed := first + (tries-1)*1000
		env := append([]string{fmt.Sprint("CAIRN_SEED=", seed), fmt.Sprint("RAPID_SEED=", seed), fmt.Sprint("CAIRN_VIRTUAL_SEED=", seed)}, b.env...)
		env = append(env, "CAIRN_SHARD=1/1") // A shard has some of the bugs, but whole searches.
		out, err := runCommand(ctx, filepath.Join(root, b.pkg), env, search, "-test.v", "-test.count=1", "-test.timeout=10m", "-test.run=^("+b.run+")$")
		var failed *exec.ExitError
		switch {
		case ctx.Err() != nil:
			t.Fatalf("%s: not found in %s, %d tries\n%s", b.description, budget, tries, outputTail(out))
		case err == nil && !bytes.Contains(out, []byte("--- PASS")):
			t.Fatalf("the search ran no tests:\n%s", outputTail(out))
		case err == nil:
			continue
		case !errors.As(err, &failed):
			t.Fatal(err)
		case bytes.Contains(out, []byte("test timed out")):
			t.Fatalf("the search timed out:\n%s", outputTail(out))
		case !b.finds.Match(out):
			t.Fatalf("the search failed, but its output does not match %q:\n%s", b.finds, out)
		}
		t.Logf("%s: found in %s, try %d: %s", b.description, time.Since(began).Round(100*time.Millisecond), tries, lineOfMatch(out, b.finds.FindIndex(out)))
		return
	}
}

// patchedSources returns the contents of the patched files, keyed by path.
func (b *bug) patchedSources(t *testing.T) map[string]string {
	t.Helper()
	texts := make(map[string]string)
	for _, file := range b.files {
		text, ok := texts[file.path]
		if !ok {
			data, err := os.ReadFile(filepath.Join(root, file.path))
			if err != nil {
				t.Fatal(err)
			}
			text = string(data)
		}
		patched, err := file.apply(text)
		if err != nil {
			t.Fatal(err)
		}
		texts[file.path] = patched
	}
	return texts
}

// writeOverlay writes the patched files and an overlay file for go build -overlay. It returns the
// path of the overlay file.
func (b *bug) writeOverlay(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	replace := make(map[string]string)
	for name, text := range b.patchedSources(t) {
		original, err := filepath.Abs(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		copied := filepath.Join(dir, strconv.Itoa(len(replace))+"-"+path.Base(name))
		if err := os.WriteFile(copied, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		replace[original] = copied
	}
	data, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(name, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// runCommand runs a program and returns its combined output.
func runCommand(ctx context.Context, dir string, env []string, name string, args ...string) ([]byte, error) {
	c := exec.CommandContext(ctx, name, args...)
	c.Dir, c.Env = dir, append(os.Environ(), env...)
	c.WaitDelay = 5 * time.Second
	return c.CombinedOutput()
}

func outputTail(out []byte) string {
	return string(out[max(0, len(out)-4000):])
}

// lineOfMatch returns the line of output that contains a regexp match, given the match's start and
// end offsets.
func lineOfMatch(out []byte, at []int) string {
	from, to := bytes.LastIndexByte(out[:at[0]], '\n')+1, bytes.IndexByte(out[at[1]:], '\n')
	if to < 0 {
		return string(out[from:])
	}
	return strings.TrimSpace(string(out[from : at[1]+to]))
}
