package drivertest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const diskSize = 64 << 20

// TestDiskFingerprintOfFileAndDevice checks that Disk treats a file and a block device alike. The
// device case needs root and a loop device.
func TestDiskFingerprintOfFileAndDevice(t *testing.T) {
	file := func(t *testing.T) string {
		path := filepath.Join(t.TempDir(), "disk")
		must(t, os.WriteFile(path, nil, 0o600))
		must(t, os.Truncate(path, diskSize))
		return path
	}
	var prints []string
	for name, prepare := range map[string]func(*testing.T) string{
		"file": file,
		"device": func(t *testing.T) string {
			out, err := exec.CommandContext(t.Context(), "losetup", "--find", "--show", file(t)).Output()
			if err != nil {
				t.Skipf("no loop device: %v", err)
			}
			device := strings.TrimSpace(string(out))
			t.Cleanup(func() { must(t, exec.Command("losetup", "--detach", device).Run()) })
			return device
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := prepare(t)
			empty := mustFingerprint(t, root)
			must(t, Disk{}.Fill(root, "two"))
			must(t, Disk{}.Fill(root, "one"))
			fingerprint := mustFingerprint(t, root)
			prints = append(prints, fingerprint)
			if size, kept, err := (Disk{}).Size(root); err != nil || size != diskSize || kept > diskSize/8 {
				t.Errorf("Size() = %d, %d, %v; want size %d and few allocated bytes", size, kept, err, diskSize)
			}
			for _, at := range []int64{0, diskSize / 3, diskSize - 1} {
				writeAtOffset(t, root, "X", at)
				if changed := mustFingerprint(t, root); changed == fingerprint || changed == empty {
					t.Errorf("changing the byte at %d does not change the fingerprint", at)
				}
				must(t, Disk{}.Fill(root, "one"))
			}
			writeAtOffset(t, root, string(make([]byte, 1<<20)), diskSize/8)
			if zeros := mustFingerprint(t, root); zeros != fingerprint {
				t.Errorf("fingerprint with zeros instead of a hole = %s, want %s", zeros, fingerprint)
			}
		})
	}
	if len(prints) == 2 && prints[0] != prints[1] {
		t.Errorf("fingerprints of a file and a device with the same contents differ: %q", prints)
	}
}

func mustFingerprint(t *testing.T, root string) string {
	t.Helper()
	fingerprint, err := Disk{}.Fingerprint(root)
	must(t, err)
	return fingerprint
}

func writeAtOffset(t *testing.T, root, text string, at int64) {
	t.Helper()
	f, err := os.OpenFile(root, os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteAt([]byte(text), at)
	must(t, err)
	must(t, f.Close())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
