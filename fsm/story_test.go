package fsm

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/cairn-storage/cairn"
)

// TestStories runs the data-driven scripts in testdata/stories, and compares results, events and
// rows with their expected output. Each file uses its own machine. Commit a file rewritten with
// -rewrite only if you understand every line of the diff.
func TestStories(t *testing.T) {
	coveredOps := make(map[Op]bool)
	datadriven.Walk(t, filepath.Join("testdata", "stories"), func(t *testing.T, path string) {
		s := &story{t: t, m: New(), coveredOps: coveredOps}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s.t = t
			return s.runDirective(d)
		})
		checkMachineInvariants(t, s.m)
	})
	for op := range ops {
		if !coveredOps[op] {
			t.Errorf("no story has a %T", ops[op]())
		}
	}
}

// story runs one data-driven test script. It turns lines such as "create-share backups size=10GiB"
// into commands.
type story struct {
	t          *testing.T
	m          *Machine
	coveredOps map[Op]bool
	tasks      int
	rules      int
	at         int64
}

const second = int64(1e9)

// runDirective runs one directive of a script. "do" prints the effects of each command, "bundle"
// applies the commands as one entry, "setup" prints only rejections, "try" does a dry run, and
// "show" lists rows.
func (s *story) runDirective(d *datadriven.TestData) string {
	switch d.Cmd {
	case "do":
		return s.runEachScriptLine(d, s.applyScriptLine)
	case "setup":
		return s.runEachScriptLine(d, func(line string) string {
			if out := s.applyScriptLine(line); strings.Contains(out, " refused: ") {
				return out
			}
			return ""
		})
	case "bundle":
		return s.applyBundle(d)
	case "try":
		return s.runEachScriptLine(d, func(line string) string {
			meta, c := s.parseCommand(line)
			before := s.m.View()
			result := s.m.DryRun(meta, c)
			if s.m.View() != before {
				return "  a dry run changed the state\n"
			}
			return "  would be " + renderResult(result) + "\n"
		})
	case "converge":
		const rounds = 6 // enough for all steps of a promotion
		reportReplicas(s.t, s.m, rounds)
		return renderServers(s.m.View())
	case "servers":
		return renderServers(s.m.View())
	case "show":
		return s.showTables(d)
	}
	return s.runInspectionDirective(d)
}

func (s *story) runEachScriptLine(d *datadriven.TestData, do func(line string) string) string {
	var out strings.Builder
	for line := range strings.SplitSeq(d.Input, "\n") {
		result := do(line)
		if result != "" {
			fmt.Fprintf(&out, "%s\n%s", line, result)
		}
	}
	if out.Len() == 0 {
		return "ok\n"
	}
	return out.String()
}

// applyScriptLine applies the command on one script line, and renders its result and changes.
func (s *story) applyScriptLine(line string) string {
	meta, c := s.parseCommand(line)
	s.coveredOps[c.opCode()] = true
	data := Encode(meta, c)
	before := s.m.View()
	var changes []Change
	cancel := s.m.Subscribe(func(more []Change) { changes = append(changes, more...) })
	result := s.m.Apply(before.Index()+1, data)
	cancel()
	after := s.m.View()
	if result.Err != nil && (before.Digest() != after.Digest() || len(changes) > 0) {
		s.t.Fatalf("%s: was rejected, but changed rows: %v", line, changes)
	}
	return "  " + renderResult(result) + "\n" + renderChanges(before, after, changes)
}

func renderResult(r Result) string {
	switch {
	case r.Err != nil:
		if cause, args := cairn.CauseOf(r.Err); cause != "" && cause != cairn.CauseNoSuchObject {
			return fmt.Sprintf("refused: %v (%s %s)", r.Err, cause, strings.TrimPrefix(fmt.Sprint(args), "map"))
		}
		return "refused: " + r.Err.Error()
	case r.Replayed:
		return "ok " + r.ID + " (as before)"
	case r.ID == "":
		return "ok"
	}
	var parts strings.Builder
	for i, err := range r.Each {
		if err != nil {
			fmt.Fprintf(&parts, "\n  part %d refused: %v", i+1, err)
		}
	}
	return "ok " + r.ID + parts.String()
}

func (s *story) parseCommand(line string) (Meta, Command) {
	a := parseArgs(s.t, line)
	var build func(*story, *args) Command
	for _, set := range []map[string]func(*story, *args) Command{verbs, groupVerbs, lifecycleVerbs, rebuildVerbs, leaseVerbs, claimVerbs, annotationVerbs, networkVerbs, secondNetworkVerbs, clusterLockVerbs, snapshotLockVerbs, mirrorVerbs, scrubVerbs} {
		if build = set[a.verb]; build != nil {
			break
		}
	}
	if build == nil {
		s.t.Fatalf("no such verb: %s", line)
	}
	s.at += second
	meta := Meta{Token: a.takeValue("token", ""), At: s.at, Actor: a.takeValue("actor", "user/alice"), Creator: a.takeValue("by", "")}
	meta.Task = cairn.TaskID(a.takeValue("request", ""))
	if at := a.takeInt("at"); at != 0 {
		meta.At = at * second
	}
	c := build(s, a)
	if rest := slices.Sorted(maps.Keys(a.named)); len(rest) > 0 {
		s.t.Fatalf("%s: unused arguments %v", line, rest)
	}
	return meta, c
}

// args is a parsed script line such as: verb one two key=value "quoted text" key="quoted text".
type args struct {
	t     *testing.T
	verb  string
	pos   []string
	named map[string]string
}

func parseArgs(t *testing.T, line string) *args {
	a := &args{t: t, named: map[string]string{}}
	for _, word := range splitWords(line) {
		key, value, isNamed := strings.Cut(word, "=")
		if !isNamed {
			key, value = "", word
		}
		if strings.HasPrefix(value, `"`) {
			var err error
			if value, err = strconv.Unquote(value); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
		}
		switch {
		case isNamed:
			a.named[key] = value
		case a.verb == "":
			a.verb = value
		default:
			a.pos = append(a.pos, value)
		}
	}
	return a
}

// splitWords splits a script line at spaces outside of quotes.
func splitWords(line string) []string {
	quoted := false
	return strings.FieldsFunc(line, func(r rune) bool {
		if r == '"' {
			quoted = !quoted
		}
		return r == ' ' && !quoted
	})
}

func (a *args) positionalArg(i int) string {
	if i >= len(a.pos) {
		a.t.Fatalf("%s: argument %d is missing", a.verb, i+1)
	}
	return a.pos[i]
}

func (a *args) takeValue(key, fallback string) string {
	if v, ok := a.named[key]; ok {
		delete(a.named, key)
		return v
	}
	return fallback
}

func (a *args) hasFlag(name string) bool { return slices.Contains(a.pos, name) }

func (a *args) takeInt(key string) int64 {
	n, err := strconv.ParseInt(a.takeValue(key, "0"), 10, 64)
	if err != nil {
		a.t.Fatalf("%s: %s: %v", a.verb, key, err)
	}
	return n
}

// parseSize parses a size without validating it, because the test scripts also use invalid sizes.
func (a *args) parseSize(text string) int64 {
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return n
	}
	n, err := cairn.ParseSize(text)
	if err != nil {
		a.t.Fatalf("%s: %v", a.verb, err)
	}
	return n
}

// takePrefixed removes the "prefix.key=value" arguments and returns them as a map.
func (a *args) takePrefixed(prefix string) map[string]string {
	var m map[string]string
	for key, value := range a.named {
		if rest, ok := strings.CutPrefix(key, prefix+"."); ok {
			if m == nil {
				m = map[string]string{}
			}
			m[rest] = value
			delete(a.named, key)
		}
	}
	return m
}

func hashOf(text string) []byte {
	sum := sha256.Sum256([]byte(text))
	return sum[:]
}
