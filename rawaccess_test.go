package cairn_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestOnlyPackageVolumeUsesRawBytes keeps all other code from bypassing a volume's layers or side
// objects. Such code would miss the write log, and any later layer.
func TestOnlyPackageVolumeUsesRawBytes(t *testing.T) {
	const owner = "internal/block/volume/"
	// Pools implement the raw operations, and test kits inspect their results.
	below := []string{
		"drivers/btrfs/", "drivers/dir/", "drivers/lvm/", "drivers/zfs/", "drivers/internal/cow/",
		"drivers/drivertest/", "drivers/iscsi/iscsitest/", "internal/testkit/", "chaos/",
	}
	rules := map[string]struct {
		pattern    string
		exceptions []string
	}{
		"opens a file or device": {pattern: `blockfile\.Open\w*\(`},
		"opens a root": {`os\.Open(File)?\((\w+\.Root|root\))`, []string{
			"drivers/iscsi/geometry.go", // reads only the size of a plain volume
		}},
		"stacks layers": {pattern: `\bmirror\.Open\(|space\.NewLimiter\(|\b(OpenStore|RawFiles)\(`},
		"opens a pool's layers": {`\.(OpenWriteHook|OpenVolumeSnapshot)\(`, []string{
			"actors/replica/truncation.go", // reads only the size
		}},
		"changes a pool's object": {pattern: `\b([pP]ool(\(\))?|cloner|reverter|snapshotter|d)\.(Delete|DeleteSnapshot|Clone|Revert)\(ctx, `},
	}
	sources := map[string]string{}
	for file := range importsByFile(t) {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		sources[filepath.ToSlash(file)] = string(text)
	}
	for name, rule := range rules {
		t.Run(name, func(t *testing.T) {
			pattern, isUsedByOwner := regexp.MustCompile(rule.pattern), false
			for file, text := range sources {
				match := pattern.FindString(text)
				isBelow := slices.ContainsFunc(below, func(dir string) bool { return strings.HasPrefix(file, dir) })
				switch isException := slices.Contains(rule.exceptions, file); {
				case strings.HasPrefix(file, owner):
					isUsedByOwner = isUsedByOwner || match != ""
				case isException && match == "":
					t.Errorf("%s no longer needs its exception", file)
				case match != "" && !isBelow && !isException:
					t.Errorf("%s has %q: use package volume", file, match)
				}
			}
			if !isUsedByOwner {
				t.Error("the pattern no longer matches package volume")
			}
		})
	}
}
