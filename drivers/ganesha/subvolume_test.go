package ganesha

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// TestCheckSubvolumes inspects programs linked like Ganesha, with and without a stand-in for
// libbtrfsutil.
func TestCheckSubvolumes(t *testing.T) {
	compiler, err := exec.LookPath("cc")
	if err != nil {
		t.Skip("needs a C compiler: cc")
	}
	dir := t.TempDir()
	build := func(out, source string, args ...string) string {
		t.Helper()
		code := filepath.Join(dir, "source.c")
		path := filepath.Join(dir, out)
		err := os.WriteFile(code, []byte(source), 0o600)
		args = append([]string{"-o", path, code, "-Wl,--no-as-needed", "-L" + dir, "-Wl,-rpath," + dir}, args...)
		if output, failed := exec.Command(compiler, args...).CombinedOutput(); errors.Join(err, failed) != nil {
			t.Skipf("cc: %v, %v: %s", err, failed, output)
		}
		return path
	}
	shared := func(name string, args ...string) {
		build(name, "", append([]string{"-shared", "-Wl,-soname," + name}, args...)...)
	}
	shared("libbtrfsutil.so.1")
	shared("libganesha_nfsd.so.4", "-l:libbtrfsutil.so.1")
	shared("libganesha_nfsd.so.5")
	const program = "int main(void) { return 0; }"
	for _, c := range []struct {
		name   string
		binary string
		want   error // nil if supported, cairn.ErrNotSupported if not, any other error if unknown
	}{
		{"with", build("with", program, "-l:libganesha_nfsd.so.4"), nil},
		{"single binary", build("whole", program, "-l:libbtrfsutil.so.1"), nil},
		{"without", build("without", program, "-l:libganesha_nfsd.so.5"), cairn.ErrNotSupported},
		{"not there", filepath.Join(dir, "none"), os.ErrNotExist},
	} {
		if err := CheckSubvolumes(c.binary); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
	if err := os.Remove(filepath.Join(dir, "libganesha_nfsd.so.5")); err != nil {
		t.Fatal(err)
	}
	err = CheckSubvolumes(filepath.Join(dir, "without"))
	if err == nil || errors.Is(err, cairn.ErrNotSupported) || !strings.Contains(fmt.Sprint(err), "libganesha_nfsd.so.5") {
		t.Errorf("a library is missing: %v", err)
	}
}

func TestRetryUntilListed(t *testing.T) {
	unlisted := errors.New("resolve_posix_filesystem(/p/r/data/files) returned No such file or directory (2)")
	for _, tt := range []struct {
		name     string
		results  []error // of each export; the last one repeats
		timeout  time.Duration
		want     error
		wantWait time.Duration
	}{
		{"listed at once", []error{nil}, time.Minute, nil, 0},
		{"listed late", []error{unlisted, unlisted, nil}, time.Minute, nil, 150 * time.Millisecond},
		{"never listed", []error{unlisted}, time.Minute, unlisted, 1550 * time.Millisecond},
		{"other failure", []error{cairn.ErrStale, nil}, time.Minute, cairn.ErrStale, 0},
		{"deadline", []error{unlisted}, 200 * time.Millisecond, unlisted, 200 * time.Millisecond},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.timeout)
				defer cancel()
				start, calls := time.Now(), 0
				err := retryUntilListed(ctx, func() error {
					calls++
					return tt.results[min(calls, len(tt.results))-1]
				})
				if wait := time.Since(start); !errors.Is(err, tt.want) || wait != tt.wantWait {
					t.Errorf("got %v after %s; want %v after %s", err, wait, tt.want, tt.wantWait)
				}
			})
		})
	}
}
