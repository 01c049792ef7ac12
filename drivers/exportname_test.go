package drivers_test

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestExportName(t *testing.T) {
	const id = "0198C000-0000-7000-8000-0000000000b1"
	for name, test := range map[string]struct {
		project     cairn.ProjectID
		share, want string
	}{
		"default project":       {"default", "Docs", "Docs"},
		"other project":         {"web", "docs", "web~docs"},
		"project with capitals": {"WeB", "docs", "WeB~docs~5"},
		"project like default":  {"Default", "docs", "Default~docs~1"},
		"project named by UUID": {cairn.ProjectID(strings.ToLower(id)), "docs", strings.ToLower(id) + "~docs"},
		"section of smb.conf":   {"default", "Global", "default~Global"},
		"ID of another share":   {"default", id, "default~" + id},
		"longest":               {"default", strings.Repeat("x", 80), strings.Repeat("x", 80)},
		"too long":              {"web", strings.Repeat("x", 77), ""},
		"trailing dot":          {"default", "docs.", ""},
		"configuration syntax":  {"default", "a]\npath = /", ""},
		"no name":               {"default", "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			if got := drivers.ExportName(test.project, test.share); got != test.want {
				t.Errorf("ExportName(%q, %q) = %q, want %q", test.project, test.share, got, test.want)
			}
		})
	}
}
