package systemtest

import (
	"os"
	"regexp"
	"strings"
)

// manualCommands returns a marked block of a page in docs/operations, after the pairs of replacements.
func (c *cluster) manualCommands(page, name string, replacements ...string) string {
	c.t.Helper()
	text, err := os.ReadFile("../docs/operations/" + page + ".md")
	c.mustSucceed(err)
	block := regexp.MustCompile("(?s)<!-- " + page + ": " + name + " -->\n```sh\n(.*?)```").FindSubmatch(text)
	if block == nil {
		c.t.Fatalf("%s.md has no commands %q", page, name)
	}
	return strings.NewReplacer(replacements...).Replace(string(block[1]))
}

// runCairnLines runs lines that start with "cairn ", and expects each to succeed.
func (c *cluster) runCairnLines(lines string) {
	c.t.Helper()
	for line := range strings.Lines(strings.ReplaceAll(lines, "\\\n", "")) {
		line, _, _ = strings.Cut(line, " # ")
		line = strings.TrimPrefix(line, "cairn ")
		if first, fallback, hasFallback := strings.Cut(line, " || cairn "); hasFallback {
			if c.runCLI(strings.Fields(first)...).code == 0 {
				continue
			}
			line = fallback
		}
		c.expectOutput(line, 0, "")
	}
}
