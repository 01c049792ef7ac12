package cli

import (
	"strings"
	"testing"
)

// TestManPages checks that commands have man pages with their flags, and that no text line is
// parsed as a roff request.
func TestManPages(t *testing.T) {
	pages := Manual()
	for _, name := range []string{"cairn.1", "cairn-share-create.1", "cairn-server.1", "cairn.toml.5"} {
		if pages[name] == "" {
			t.Errorf("%s: is missing", name)
		}
	}
	if !strings.Contains(pages["cairn-server.1"], "\n.B \\-\\-config FILE\n") {
		t.Errorf("the page of cairn server has no --config:\n%s", pages["cairn-server.1"])
	}
	for name, text := range pages {
		for line := range strings.Lines(text) {
			macro, _, _ := strings.Cut(strings.TrimSpace(line), " ")
			if strings.HasPrefix(line, "'") || strings.HasPrefix(line, ".") && !strings.Contains(" .TH .SH .PP .TP .B .BR .nf .fi ", " "+macro+" ") {
				t.Errorf("%s: %q", name, line)
			}
		}
	}
}
