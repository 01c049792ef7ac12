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
	for i := range 100 << 10 { // compressible, and never zero
		f.disk[i], f.disk[diskSize-1-i] = byte(1+random.IntN(16)), byte(1+random.IntN(16))
	}
	f.write("source", f.disk)
	return f
}

func (f *fixture) in(t *testing.T) *fixture { return &fixture{t, f.dir, f.disk} }

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

func (f *fixture) write(name string, content []byte) string {
	f.Helper()
	f.must(os.WriteFile(f.path(name), content, 0o600))
	return f.path(name)
}

func (f *fixture) read(name string) []byte {
	f.Helper()
	content, err := os.ReadFile(f.path(name))
	f.must(err)
	return content
}

// run pipes input through a command line.
func (f *fixture) run(line string, input []byte) []byte {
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

// convert returns the disk as an image that qemu-img created with the given arguments.
func (f *fixture) convert(args string) []byte {
	f.Helper()
	f.run("qemu-img convert -f raw -O "+args+" source converted", nil)
	return f.read("converted")
}

type member struct {
	name    string
	content []byte
}

func (f *fixture) archive(members ...member) []byte {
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

// open opens content under a file name, or as a stream if the name is "-".
func (f *fixture) open(name string, content []byte, options Options) (*Image, error) {
	options.TempDir = f.dir
	if name == "-" {
		return Read(f.Context(), bytes.NewReader(content), options)
	}
	return Open(f.Context(), f.write(name, content), options)
}

func (f *fixture) rawDisk(name string) Disk {
	return Disk{Options: "driver=raw,file.filename=" + Escape(f.path(name))}
}

// wantDisk imports the image into a new disk and compares that with want.
func (f *fixture) wantDisk(image *Image, want []byte) {
	f.Helper()
	defer image.Close()
	f.must(os.Truncate(f.write("target", nil), image.Size))
	f.must(image.CopyTo(f.Context(), f.rawDisk("target"), image.Size))
	if got := f.read("target"); !bytes.Equal(got, want) {
		f.Errorf("imported another disk of %d bytes; want the one of %d bytes", len(got), len(want))
	}
}

func (f *fixture) wantRejection(name string, content []byte, options Options, text string) {
	f.Helper()
	image, err := f.open(name, content, options)
	if err == nil {
		image.Close()
		f.Errorf("%s of %d bytes was accepted as %s", name, len(content), image.Format)
	} else if !strings.Contains(err.Error(), text) || !errors.Is(err, cairn.ErrInvalid) && !errors.Is(err, cairn.ErrPrecondition) {
		f.Errorf("%s of %d bytes: %v; want a rejection with %q", name, len(content), err, text)
	}
}
