package zfs

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// notRecorded lists error texts that cannot be provoked on the test VM. The VM's kernel has the ZFS
// module, and its pools have their disks at boot. The remount error needs OpenZFS 2.3.7, which
// prints it when files are open (set_callback in cmd/zfs/zfs_main.c); the VM's version is older.
var notRecorded = []string{
	`property may be set but unable to remount filesystem`,
	`ZFS modules (are not loaded|cannot be auto-loaded)|Unable to open /dev/zfs`,
	`one or more devices is currently unavailable`,
}

// TestErrorPatternsMatchTranscripts checks that every pattern in messages matches real tool output
// in a transcript, unless notRecorded lists it.
func TestErrorPatternsMatchTranscripts(t *testing.T) {
	var stderrs []string
	for _, pattern := range []string{"testdata/*.txt", "../sim/testdata/z*.txt"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("no transcripts at %s: %v", pattern, err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			tr, err := transcript.Parse(string(text))
			if err != nil {
				t.Fatalf("%s: %v", file, err)
			}
			for _, x := range tr.Exchanges {
				if x.Code != 0 {
					stderrs = append(stderrs, x.Stderr)
				}
			}
		}
	}
	for _, m := range messages {
		recorded := slices.ContainsFunc(stderrs, m.Text.MatchString)
		if recorded == slices.Contains(notRecorded, m.Text.String()) {
			t.Errorf("%s: in a transcript: %t", m.Text, recorded)
		}
	}
}
