// Overlay writes DIR/overlay.json for `go test -overlay`. It changes copies of a few files of Go's
// runtime. With "replay", a seed chooses the schedule of a synctest bubble. With "race", the timers
// of a bubble do not crash the race detector.
//
//	overlay replay|race GOROOT DIR
package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"go/version"
	"os"
	"path/filepath"
	"strings"
)

// supportedGo is the release whose scheduler the edits were checked against.
const supportedGo = "go1.26"

//go:embed runtime.go.txt
var scheduler string

//go:embed context.go.txt
var contextOrder string

// An edit replaces a text that must occur exactly once. In the new text, @ stands for the old one.
// Without an old text, it creates the file.
type edit struct{ file, old, new string }

// raceEdits give each processor its own context for timers that fire outside the bubble's heap.
// Several goroutines can run such timers in parallel, and the race detector does not lock a context.
func raceEdits() []edit {
	return []edit{
		{"runtime/time.go", "if bubble == nil {\n\t\t\ttsLocal =", "if bubble == nil || t.ts == nil {\n\t\t\ttsLocal ="},
		{"runtime/time.go", "if bubble == nil {\n\t\t\tgp.racectx =", "if bubble == nil || ts == nil {\n\t\t\tgp.racectx ="},
	}
}

func replayEdits() []edit {
	return []edit{
		{"runtime/replay.go", "", scheduler},
		{"context/children.go", "", contextOrder},
		{"runtime/synctest.go", "\tgp.bubble = bubble\n\tdefer func() {\n\t\tgp.bubble = nil\n\t}()", "@; replayStart(gp)"},
		{"runtime/proc.go", "func runqput(pp *p, gp *g, next bool) {", "@ if replayEnqueue(gp) { return }"},
		{"runtime/proc.go", "now, pollUntil, _ := pp.timers.check(0, nil)", "@; replayDispatch(pp)"},
		{"runtime/coro.go", "setGNoWB(&mp.curg, gnext)", "@; if replay.current.ptr() == gp { replay.current.set(gnext) }"},
		{"runtime/select.go", "cheaprandn(uint32(norder + 1))", "replayChoose() % uint32(norder+1)"},
		{"runtime/time.go", "t.rand = cheaprand()", "t.rand = replayChoose()"},
		// A select starts its timers in the order in which it locks their channels. In Go, that is
		// the order of their addresses, which depend on the timing of garbage collections.
		{"runtime/chan.go", "bubble   *synctestBubble", "@; serial uintptr"},
		{"runtime/chan.go", "c.dataqsiz = uint(size)", "@; c.serial = replayChannels.Add(1)"},
		{"runtime/select.go", "return uintptr(unsafe.Pointer(c))", "return c.serial"},
		// A context cancels its children in the order of a map that has their addresses as keys.
		{"context/context.go", "children map[canceler]struct{}", "lastChild int; children map[canceler]int"},
		{"context/context.go", "make(map[canceler]struct{})", "make(map[canceler]int)"},
		{"context/context.go", "p.children[child] = struct{}{}", "p.lastChild++; p.children[child] = p.lastChild"},
		{"context/context.go", "for child := range c.children {", "for _, child := range replayChildren(c.children) {"},
		{"runtime/rand.go", "func rand() uint64 {", "@ if isReplayed(getg()) { return replayNext(&replay.values) }"},
		// Maps consume no random number, because a cache creates them only on its first use.
		{"runtime/rand.go", "func maps_rand() uint64 {", "@ if isReplayed(getg()) { return replayMix(^replay.schedule) }"},
		{"runtime/alg.go", "hashkey[i] = uintptr(bootstrapRand())", "hashkey[i] = uintptr(replayMix(uint64(i + 1)))"},
		{"runtime/alg.go", "key[i] = bootstrapRand()", "key[i] = replayMix(uint64(i + 1))"},
		// A mutex changes its order of waiters after a millisecond of real time.
		{"internal/sync/mutex.go", "starvationThresholdNs = 1e6", "starvationThresholdNs = 1 << 62"},
	}
}

func main() {
	edits := map[string][]edit{"replay": replayEdits(), "race": raceEdits()}
	if len(os.Args) != 4 || edits[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: overlay replay|race GOROOT DIR")
		os.Exit(2)
	}
	files, err := editRuntime(os.Args[2], edits[os.Args[1]])
	if err == nil {
		err = writeOverlay(os.Args[3], files)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "overlay:", err)
		os.Exit(1)
	}
}

// editRuntime returns the new contents of files, by their paths.
func editRuntime(goroot string, edits []edit) (map[string]string, error) {
	const advice = "use an unmodified " + supportedGo + ", or port internal/testkit/replay/overlay"
	text, err := os.ReadFile(filepath.Join(goroot, "VERSION"))
	if err != nil {
		return nil, err
	}
	if found, _, _ := strings.Cut(string(text), "\n"); version.Lang(found) != supportedGo {
		return nil, fmt.Errorf("%s: has an unknown scheduler; %s", found, advice)
	}
	files := make(map[string]string)
	for _, e := range edits {
		path := filepath.Join(goroot, "src", e.file)
		if e.old == "" {
			files[path] = e.new
			continue
		}
		if files[path] == "" {
			if text, err = os.ReadFile(path); err != nil {
				return nil, err
			}
			files[path] = string(text)
		}
		if count := strings.Count(files[path], e.old); count != 1 {
			return nil, fmt.Errorf("%s: has %q %d times instead of once; %s", e.file, e.old, count, advice)
		}
		files[path] = strings.Replace(files[path], e.old, strings.ReplaceAll(e.new, "@", e.old), 1)
	}
	return files, nil
}

func writeOverlay(dir string, files map[string]string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	copies := make(map[string]string)
	for path, text := range files {
		copies[path] = filepath.Join(dir, filepath.Base(path))
		if err := os.WriteFile(copies[path], []byte(text), 0o644); err != nil {
			return err
		}
	}
	text, err := json.Marshal(struct{ Replace map[string]string }{copies})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "overlay.json"), text, 0o644)
}
