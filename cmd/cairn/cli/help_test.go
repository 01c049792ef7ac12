package cli

import (
	"regexp"
	"strings"
	"testing"
)

func TestOverviewFitsOneScreen(t *testing.T) {
	text := runCLI(t.Context(), invocation{args: []string{"--help"}}).stdout
	if lines := strings.Count(text, "\n"); lines >= 24 {
		t.Errorf("it has %d lines, and the prompt needs one more", lines)
	}
	for line := range strings.Lines(text) {
		if len(line) > 80 {
			t.Errorf("line is too wide: %s", line)
		}
	}
}

func TestHelpNamesOnlyRealCommands(t *testing.T) {
	root, text := (&App{}).newRootCmd(), overviewHelp+verbHelp["user"]+verbHelp["node"]
	matches := regexp.MustCompile(`(?m)^.{9} ([a-z]+)  +[A-Z]|cairn ((?:user|node|project|cluster) [a-z]+)`).FindAllStringSubmatch(text, -1)
	if len(matches) < 20 {
		t.Fatalf("found only %d commands", len(matches))
	}
	for _, m := range matches {
		if _, rest, err := root.Find(strings.Fields(m[1] + m[2])); err != nil || len(rest) > 0 {
			t.Errorf("%s: there is no such command", m[1]+m[2])
		}
	}
}

func TestHelpTopics(t *testing.T) {
	for topic, want := range map[string]string{"commands": "segment-range", "configuration": "$CAIRN_CONFIG", "output": "10GiB", "exit-codes": "3 not found"} {
		t.Run(topic, func(t *testing.T) {
			if o := runCLI(t.Context(), invocation{args: []string{"help", topic}}); o.code != 0 || !strings.Contains(o.stdout, want) {
				t.Errorf("exit %d: %s%s", o.code, o.stdout, o.stderr)
			}
			if !strings.Contains(overviewHelp, topic) {
				t.Error("the overview does not name it")
			}
		})
	}
}
