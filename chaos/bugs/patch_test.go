package bugs

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// bug is a parsed patch file.
type bug struct {
	name        string
	description string         // description of the defect
	pkg         string         // package of the test that must detect the bug, relative to the repository root
	run         string         // -run pattern that selects the detecting test
	env         []string       // environment variables for the detecting test
	finds       *regexp.Regexp // pattern that the output of the failing test must match
	timeToFind  string         // time needed to detect the bug; "" if too slow for routine runs
	files       []filePatch
}

type filePatch struct {
	path  string // path of the file, relative to the repository root
	hunks []hunk
}

// hunk is one changed region of a file, with its lines before and after the patch.
type hunk struct {
	line          int // number of the first line, according to the patch
	before, after []string
}

// readBug parses a patch file, which has "Key: value" header lines followed by the output of git
// diff.
func readBug(path string) (*bug, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	b := &bug{name: strings.TrimSuffix(filepath.Base(path), ".patch")}
	head, diff, ok := strings.Cut(string(data), "\ndiff --git ")
	if !ok {
		return nil, fmt.Errorf("%s: has no diff", path)
	}
	for _, line := range strings.Split(head, "\n") {
		if err := b.parseHeaderLine(line); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
	}
	for _, one := range strings.Split(diff, "\ndiff --git ") {
		file, err := readFilePatch(one)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		b.files = append(b.files, file)
	}
	return b, nil
}

func (b *bug) parseHeaderLine(line string) (err error) {
	key, value, _ := strings.Cut(line, ": ")
	switch key {
	case "Bug":
		b.description = value
	case "Search":
		b.pkg, b.run, _ = strings.Cut(value, " ")
	case "Env":
		b.env = append(b.env, value)
	case "Found":
		b.timeToFind = value
	case "Finds":
		b.finds, err = regexp.Compile(value)
	default:
		err = fmt.Errorf("line %q: want Bug, Search, Env, Finds or Found", line)
	}
	return err
}

var hunkHeader = regexp.MustCompile(`^@@ -(\d+)(?:,\d+)? \+\d+(?:,\d+)? @@`)

func readFilePatch(diff string) (filePatch, error) {
	var p filePatch
	for _, line := range strings.Split(strings.TrimSuffix(diff, "\n"), "\n") {
		switch head := hunkHeader.FindStringSubmatch(line); {
		case head != nil:
			n, err := strconv.Atoi(head[1])
			if err != nil {
				return p, err
			}
			p.hunks = append(p.hunks, hunk{line: n})
		case strings.HasPrefix(line, "--- a/"):
			p.path = strings.TrimPrefix(line, "--- a/")
		case len(p.hunks) > 0:
			if err := p.hunks[len(p.hunks)-1].addDiffLine(line); err != nil {
				return p, fmt.Errorf("%s: %w", p.path, err)
			}
		}
	}
	if p.path == "" || len(p.hunks) == 0 {
		return p, fmt.Errorf("diff has no path or no hunks: %.40q", diff)
	}
	return p, nil
}

func (h *hunk) addDiffLine(line string) error {
	if line == "" {
		line = " " // An editor stripped the space from an empty context line.
	}
	switch text := line[1:]; line[0] {
	case ' ':
		h.before, h.after = append(h.before, text), append(h.after, text)
	case '-':
		h.before = append(h.before, text)
	case '+':
		h.after = append(h.after, text)
	default:
		return fmt.Errorf("line %q is not a diff line", line)
	}
	return nil
}

// apply returns text with the patch applied. A hunk may have moved, but it must match exactly once.
func (p *filePatch) apply(text string) (string, error) {
	lines := strings.Split(text, "\n")
	for _, h := range p.hunks {
		at := -1
		for i := 0; i+len(h.before) <= len(lines); i++ {
			if !slices.Equal(lines[i:i+len(h.before)], h.before) {
				continue
			}
			if at >= 0 {
				return "", fmt.Errorf("%s: the hunk of line %d fits at lines %d and %d: give it more context", p.path, h.line, at+1, i+1)
			}
			at = i
		}
		if at < 0 {
			return "", fmt.Errorf("%s: the hunk of line %d no longer applies: regenerate the patch", p.path, h.line)
		}
		lines = slices.Replace(lines, at, at+len(h.before), h.after...)
	}
	return strings.Join(lines, "\n"), nil
}
