package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestOtherGoIsRejected(t *testing.T) {
	first := raceEdits()[0]
	for name, c := range map[string]struct{ version, source, want string }{
		"later release":  {"go1.99.0", first.old, "go1.99.0: has an unknown scheduler"},
		"changed text":   {supportedGo + ".1", "", "0 times instead of once"},
		"ambiguous text": {supportedGo + ".1", first.old + first.old, "2 times instead of once"},
	} {
		t.Run(name, func(t *testing.T) {
			goroot := t.TempDir()
			if err := os.CopyFS(goroot, fstest.MapFS{"VERSION": {Data: []byte(c.version)}, "src/" + first.file: {Data: []byte(c.source)}}); err != nil {
				t.Fatal(err)
			}
			if _, err := editRuntime(goroot, raceEdits()); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("editRuntime() = %v, want %q", err, c.want)
			}
		})
	}
}
