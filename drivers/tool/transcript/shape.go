package transcript

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Shape returns the patterns of a command, without its specific operands. Runs of paths, datasets,
// snapshots and similar names become NAME. Each setting yields a separate pattern, because settings
// occur in many combinations. For example,
//
//	zfs create -o refquota=1G -o cairn:id=r1 tank/r1
//
// has the shapes "zfs create NAME", "zfs create -o refquota=" and "zfs create -o cairn:id=".
func Shape(argv []string) []string {
	var base, settings []string
	for i := 0; i < len(argv); i++ {
		word := argv[i]
		if word == "-o" && i+1 < len(argv) && strings.Contains(argv[i+1], "=") {
			i++
			settings = append(settings, "-o "+stripValues(argv[i]))
			continue
		}
		if isOperand(word) {
			word = "NAME"
		}
		switch {
		case !strings.HasPrefix(word, "-") && strings.Contains(word, "="):
			settings = append(settings, stripValues(word))
		case word != "NAME" || base[len(base)-1] != "NAME":
			base = append(base, word)
		}
	}
	shapes := []string{strings.Join(base, " ")}
	for _, setting := range settings {
		shapes = append(shapes, strings.Join(base[:min(2, len(base))], " ")+" "+setting)
	}
	return shapes
}

// isOperand reports whether a command argument names an object, such as a dataset or path. The path
// of the program itself is not an operand. Neither is a word of only letters, which could be either
// a zpool or a subcommand.
func isOperand(word string) bool {
	return !strings.HasPrefix(word, "-") && !strings.Contains(word, "=") && strings.ContainsAny(word, "/@#") || strings.HasPrefix(word, "1-")
}

// stripValues removes the values from a comma-separated list of name=value settings.
func stripValues(settings string) string {
	list := strings.Split(settings, ",")
	for i, setting := range list {
		if name, _, ok := strings.Cut(setting, "="); ok {
			list[i] = name + "="
		}
	}
	return strings.Join(list, ",")
}

// Shapes is the set of command patterns, without their operands, that occur in some transcripts.
// See Shape.
type Shapes map[string]bool

// ReadShapes returns the shapes in all transcript files that match a glob pattern.
func ReadShapes(t testing.TB, pattern string) Shapes {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no transcripts at %s: %v", pattern, err)
	}
	s := make(Shapes)
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		tr, err := Parse(string(text))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		for _, x := range tr.Exchanges {
			for _, shape := range Shape(x.Argv) {
				s[shape] = true
			}
		}
	}
	return s
}

// Recorded wraps Tools and checks that each command resembles one in a transcript (see Shape). Any
// other command fails the test, because the real tool's response to it was never observed.
type Recorded struct {
	Tools
	Shapes Shapes
	T      testing.TB

	mu       sync.Mutex
	reported []string
}

// Run implements tool.Runner.
func (r *Recorded) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	r.reportUnrecordedCommands(c)
	return r.Tools.Run(ctx, c)
}

// Stream implements tool.Streamer.
func (r *Recorded) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (tool.Result, error) {
	r.reportUnrecordedCommands(c)
	return r.Tools.Stream(ctx, c, stdin, stdout)
}

func (r *Recorded) reportUnrecordedCommands(c tool.Cmd) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, shape := range Shape(append([]string{c.Name}, c.Args...)) {
		if !r.Shapes[shape] && !slices.Contains(r.reported, shape) {
			r.reported = append(r.reported, shape)
			r.T.Errorf("no transcript has %q, of %s; record it: make record", shape, c)
		}
	}
}
