package transcript

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Names replaces values that differ between runs with stable placeholders. Each Recorder, Player
// and call of Verify needs its own. It is not safe for concurrent use.
type Names struct {
	// Fixed maps placeholders, such as /dir, to their values in this run, such as a temporary
	// directory. Every occurrence is replaced.
	Fixed map[string]string
	// Cells finds other run-specific values in a command's stdout or stderr. It may be nil.
	Cells func(argv []string, output string) []Cell
	// Order sorts the lines of an output whose order the tool does not guarantee. It runs before
	// all replacements and may be nil.
	Order func(argv []string, output string) string

	// placeholders assigned so far, keyed by Cell.Form and then by the actual value
	learned map[string]map[string]string
}

// Cell marks output[Start:End] as a value that differs between runs.
type Cell struct {
	Start, End int
	// Form is the placeholder for the value. A %d in it is replaced by a number, assigned to
	// distinct values in order of first appearance. Equal values thus stay equal, and different
	// values stay different.
	Form string
}

// normalizeOutput replaces the run-specific parts of a command's output with placeholders.
func (n *Names) normalizeOutput(argv []string, s string) string {
	if n.Order != nil {
		s = n.Order(argv, s)
	}
	if n.Cells != nil {
		var b strings.Builder
		at := 0
		for _, cell := range n.Cells(argv, s) {
			b.WriteString(s[at:cell.Start] + n.placeholderFor(cell.Form, s[cell.Start:cell.End]))
			at = cell.End
		}
		s = b.String() + s[at:]
	}
	return n.insertFixedPlaceholders(s)
}

func (n *Names) placeholderFor(form, value string) string {
	if !strings.Contains(form, "%d") {
		return form
	}
	if n.learned[form] == nil {
		if n.learned == nil {
			n.learned = make(map[string]map[string]string)
		}
		n.learned[form] = make(map[string]string)
	}
	known := n.learned[form]
	if known[value] == "" {
		known[value] = fmt.Sprintf(form, len(known)+1)
	}
	return known[value]
}

// normalizeArg replaces the run-specific parts of an argument with placeholders.
func (n *Names) normalizeArg(arg string) string {
	for _, values := range n.learned {
		if name := values[arg]; name != "" {
			return name
		}
	}
	return n.insertFixedPlaceholders(arg)
}

// expandArg is the inverse of normalizeArg.
func (n *Names) expandArg(arg string) string {
	for _, values := range n.learned {
		for value, name := range values {
			if name == arg {
				return value
			}
		}
	}
	return n.expandFixedPlaceholders(arg)
}

// expandFixedPlaceholders replaces the placeholders in n.Fixed with their values in this run.
func (n *Names) expandFixedPlaceholders(s string) string {
	return n.applyFixedReplacements(s, func(placeholder, value string) (string, string) { return placeholder, value })
}

func (n *Names) insertFixedPlaceholders(s string) string {
	return n.applyFixedReplacements(s, func(placeholder, value string) (string, string) { return value, placeholder })
}

// applyFixedReplacements replaces strings in s according to n.Fixed. The pair function selects the
// direction: from placeholders to values, or from values to placeholders. Longer strings are
// replaced first, because one may contain another.
func (n *Names) applyFixedReplacements(s string, pair func(placeholder, value string) (old, new string)) string {
	var pairs [][2]string
	for placeholder, value := range n.Fixed {
		old, new := pair(placeholder, value)
		pairs = append(pairs, [2]string{old, new})
	}
	slices.SortFunc(pairs, func(a, b [2]string) int {
		return cmp.Or(cmp.Compare(len(b[0]), len(a[0])), strings.Compare(a[0], b[0]))
	})
	for _, p := range pairs {
		s = strings.ReplaceAll(s, p[0], p[1])
	}
	return s
}

// normalizeCommand returns the transcript entry for a command, with placeholders and without
// secrets.
func (n *Names) normalizeCommand(c tool.Cmd) Exchange {
	x := Exchange{Argv: []string{c.Name}, Stdin: redactSecrets(c, n.insertFixedPlaceholders(string(c.Stdin)))}
	for _, arg := range c.Args {
		x.Argv = append(x.Argv, redactSecrets(c, n.normalizeArg(arg)))
	}
	return x
}

// redactSecrets replaces a command's secrets in s with ***, longest first.
func redactSecrets(c tool.Cmd, s string) string {
	for _, secret := range slices.SortedFunc(slices.Values(c.Redact), func(a, b string) int { return cmp.Compare(len(b), len(a)) }) {
		if secret != "" {
			s = strings.ReplaceAll(s, secret, "***")
		}
	}
	return s
}

// expandCommand is the inverse of normalizeCommand for this run.
func (n *Names) expandCommand(x Exchange) tool.Cmd {
	c := tool.Cmd{Name: x.Argv[0], Stdin: []byte(n.expandFixedPlaceholders(x.Stdin))}
	for _, arg := range x.Argv[1:] {
		c.Args = append(c.Args, n.expandArg(arg))
	}
	return c
}
