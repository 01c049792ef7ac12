package backup

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// savedShare is a directory and its latest backup.
type savedShare struct {
	*testing.T
	repository *Repository
	service    *Service
	dir, id    string
}

func newSavedShare(t *testing.T) *savedShare {
	r := newRepository(t)
	return &savedShare{T: t, repository: r, service: &Service{Store: &Store{Repositories: map[string]Repository{r.Name: *r}}}, dir: t.TempDir() + "/"}
}

func (s *savedShare) write(name string, data []byte) {
	must(s.T, errors.Join(os.MkdirAll(filepath.Dir(s.dir+name), 0o700), os.WriteFile(s.dir+name, data, 0o600)))
}

func (s *savedShare) save() {
	b, err := s.repository.SaveFiles(s.Context(), newTestBackupMetadata(21), s.dir)
	must(s.T, err)
	s.id = b.ID
}

func (s *savedShare) expectListing(dir string, want ...string) {
	s.Helper()
	var got []string
	err := s.service.ListFiles(s.Context(), "offsite", s.id, dir, func(f *pb.SnapshotFile) {
		got = append(got, fmt.Sprintf("%s %s %d%s", f.GetName(), f.GetType(), f.GetSize(), f.GetLinkTarget()))
	})
	if err != nil || !slices.Equal(got, want) {
		s.Errorf("list %q: %q, %v; want %q", dir, got, err, want)
	}
}

func (s *savedShare) download(name string) (data []byte, err error) {
	err = s.service.ReadFile(s.Context(), "offsite", s.id, name, func(part *pb.ReadBackupFileResponse) error {
		data = append(data, part.GetData()...)
		return nil
	})
	return data, err
}

func (s *savedShare) expectArchive(dir string, want ...string) {
	s.Helper()
	data, err := s.download(dir)
	must(s.T, err)
	plain, err := gzip.NewReader(bytes.NewReader(data))
	must(s.T, err)
	var got []string
	archive := tar.NewReader(plain)
	for header, err := archive.Next(); err != io.EOF; header, err = archive.Next() {
		must(s.T, err)
		contents, err := io.ReadAll(archive)
		must(s.T, err)
		got = append(got, strings.TrimSpace(fmt.Sprintf("%s %o %s%s", header.Name, header.Mode, contents, header.Linkname)))
	}
	if !slices.Equal(got, want) {
		s.Errorf("archive of %q: %q, want %q", dir, got, want)
	}
}

func TestFilesOfBackup(t *testing.T) {
	const odd = "-a:[*]\\\"\n\xff"
	s := newSavedShare(t)
	s.save()
	s.expectListing("")
	s.expectArchive("/", "docs/ 700")

	s.write(odd+"/sub/"+odd, []byte("odd"))
	s.write("empty", nil)
	at := s.dir + odd
	must(t, errors.Join(os.Symlink("../\xfe", at+"/link"), unix.Mkfifo(at+"/pipe", 0o600), unix.Mkfifo(at+"/sub/pipe", 0o600),
		os.Mkdir(at+"/void", 0o700), os.Chmod(at+"/sub/"+odd, 0o755|os.ModeSetuid), os.Symlink(odd, s.dir+"link")))
	s.save()
	s.expectListing("/./"+odd+"//", "link symlink 0../\xfe", "pipe fifo 0", "sub directory 0", "void directory 0")
	s.expectListing(odd+"/sub", odd+" file 3", "pipe fifo 0")
	s.expectArchive(odd, odd+"/ 700", odd+"/link 777 ../\xfe", odd+"/sub/ 700", odd+"/sub/"+odd+" 755 odd", odd+"/void/ 700")
	s.expectArchive(odd+"/void", "void/ 700")
	for name, test := range map[string]struct {
		path, want string
		err        error
	}{
		"odd name":       {odd + "/sub/" + odd, "odd", nil},
		"empty file":     {"empty", "", nil},
		"missing":        {"none/file", "", cairn.ErrNotFound},
		"link":           {"link", "", cairn.ErrInvalid},
		"through a link": {"link/sub", "", cairn.ErrInvalid},
		"pipe":           {odd + "/pipe", "", cairn.ErrInvalid},
		"parent":         {"../empty", "", cairn.ErrInvalid},
	} {
		if got, err := s.download(test.path); string(got) != test.want || !errors.Is(err, test.err) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

// dropFromIndex makes the blobs of some index files unknown. Unlike a lost pack, that causes no retries.
func (s *savedShare) dropFromIndex(files []string) {
	for _, file := range files {
		must(s.T, os.Remove(file))
	}
}

// saveInTwoParts returns the index files that have a/z, and the data of the file "copy".
func (s *savedShare) saveInTwoParts(large []byte) []string {
	s.write("a/z/old", []byte("old"))
	s.save()
	first, err := filepath.Glob(s.repository.Location + "/index/*")
	must(s.T, err)
	s.write("a/large", large)
	s.write("copy", []byte("old"))
	s.save()
	return first
}

func TestDamagedDownloadFails(t *testing.T) {
	s, large := newSavedShare(t), make([]byte, 2*downloadPartSize)
	_, _ = rand.Read(large) // rand.Read never fails.
	s.dropFromIndex(s.saveInTwoParts(large))
	for _, name := range []string{"", "a", "a/z", "a/z/old", "copy"} {
		if got, err := s.download(name); err == nil || errors.Is(err, cairn.ErrNotFound) || len(got) > 0 {
			t.Errorf("%q: %d bytes, %v", name, len(got), err)
		}
	}
	if got, err := s.download("a/large"); err != nil || !bytes.Equal(got, large) {
		t.Errorf("the intact file: %d bytes, %v", len(got), err)
	}
}

// writerFunc is an io.Writer that discards the data.
type writerFunc func()

func (f writerFunc) Write(data []byte) (int, error) { f(); return len(data), nil }

// The first write follows the count and precedes the dump.
func TestDirectoryThatDumpSkipsIsNoticed(t *testing.T) {
	s := newSavedShare(t)
	first := s.saveInTwoParts(nil)
	saved, err := s.service.Store.openSavedTree(t.Context(), "offsite", s.id)
	must(t, err)
	err = saved.writeArchive(t.Context(), writerFunc(func() { s.dropFromIndex(first); first = nil }), "", saved.root)
	if err == nil {
		t.Error("the archive counts as complete")
	}
	t.Log(err)
}
