package diskimage

import (
	"archive/tar"
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// diskSize is not a multiple of any cluster size or CHS geometry.
const diskSize = 3<<20 + 5*SectorSize

// fixture is a directory with a raw disk that has data at both ends and a hole between them.
type fixture struct {
	*testing.T
	dir  string
	disk []byte
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	for _, program := range []string{"qemu-img", "xz", "zstd", "gzip", "bzip2"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install qemu-utils xz-utils zstd bzip2", program)
		}
	}
	f := &fixture{T: t, dir: t.TempDir(), disk: make([]byte, diskSize)}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 100 << 10 { // The data is compressible and contains no zeros.
		f.disk[i], f.disk[diskSize-1-i] = byte(1+random.IntN(16)), byte(1+random.IntN(16))
	}
	f.writeFile("source", f.disk)
	return f
}

func (f *fixture) forSubtest(t *testing.T) *fixture { return &fixture{t, f.dir, f.disk} }

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

func (f *fixture) writeFile(name string, content []byte) string {
	f.Helper()
	f.must(os.WriteFile(f.path(name), content, 0o600))
	return f.path(name)
}

func (f *fixture) readFile(name string) []byte {
	f.Helper()
	content, err := os.ReadFile(f.path(name))
	f.must(err)
	return content
}

// runCommand runs a command line with input on stdin and returns its stdout.
func (f *fixture) runCommand(line string, input []byte) []byte {
	f.Helper()
	words := strings.Fields(line)
	var stderr bytes.Buffer
	cmd := exec.CommandContext(f.Context(), words[0], words[1:]...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = f.dir, bytes.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		f.Fatalf("%s: %v: %s", line, err, &stderr)
	}
	return out
}

// convertDisk converts the fixture's disk with qemu-img and the given arguments, and returns the
// image.
func (f *fixture) convertDisk(args string) []byte {
	f.Helper()
	f.runCommand("qemu-img convert -f raw -O "+args+" source converted", nil)
	return f.readFile("converted")
}

type tarMember struct {
	name    string
	content []byte
}

func (f *fixture) createTar(members ...tarMember) []byte {
	f.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, m := range members {
		f.must(w.WriteHeader(&tar.Header{Name: m.name, Size: int64(len(m.content)), Mode: 0o600}))
		_, err := w.Write(m.content)
		f.must(err)
	}
	f.must(w.Close())
	return out.Bytes()
}

// openImage opens content under a file name, or as a stream if the name is "-".
func (f *fixture) openImage(name string, content []byte, options Options) (*Image, error) {
	options.TempDir = f.dir
	if name == "-" {
		return OpenStream(f.Context(), bytes.NewReader(content), options)
	}
	return Open(f.Context(), f.writeFile(name, content), options)
}

func (f *fixture) rawDisk(name string) Disk {
	return Disk{Options: "driver=raw,file.filename=" + EscapeQEMUOption(f.path(name))}
}

// expectImportedDisk imports the image into a new disk and compares that disk with want.
func (f *fixture) expectImportedDisk(image *Image, want []byte) {
	f.Helper()
	defer image.Close()
	f.must(os.Truncate(f.writeFile("target", nil), image.Size))
	f.must(image.CopyTo(f.Context(), f.rawDisk("target"), image.Size))
	if got := f.readFile("target"); !bytes.Equal(got, want) {
		f.Errorf("imported disk (%d bytes) differs from the expected disk (%d bytes)", len(got), len(want))
	}
}

func (f *fixture) expectRejection(name string, content []byte, options Options, text string) {
	f.Helper()
	image, err := f.openImage(name, content, options)
	if err == nil {
		image.Close()
		f.Errorf("%s of %d bytes was accepted as %s", name, len(content), image.Format)
	} else if !strings.Contains(err.Error(), text) || !errors.Is(err, cairn.ErrInvalid) && !errors.Is(err, cairn.ErrPrecondition) {
		f.Errorf("%s of %d bytes: %v; want a rejection with %q", name, len(content), err, text)
	}
}
