package busyclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// readSize is the size of nfs-cat's requests.
const readSize = 1 << 20

var (
	errRestart = errors.New("the client must be restarted")
	errGrace   = errors.New("the server is in its grace period")
)

// withRestarts returns the step of a program that cannot open its files again. Its user would restart
// it after an error.
func withRestarts(use func(*program) error, name string, args ...string) step {
	var p *program
	return func(ctx context.Context, _ int) (err error) {
		if p == nil {
			if p, err = startProgram(ctx, name, args...); err != nil {
				return err
			}
		}
		if err = use(p); err != nil {
			p.kill()
			p = nil
			return fmt.Errorf("%w: %w", err, errRestart)
		}
		return nil
	}
}

// smbWriter uploads numbered contents to its files in turn.
type smbWriter struct {
	args  []string // of stdbuf
	local string   // the source of an upload, or the target of a download
	files int
	next  int // the number of the upload in progress
	put   step
}

// newSMBWriter returns a writer whose timeout is so long that only the server can end a wait.
func newSMBWriter(host, share string, login *cairnv1.NewPassword, dir string, files int) *smbWriter {
	w := &smbWriter{
		args:  []string{"-oL", "smbclient", "//" + host + "/" + share, "--timeout=600", "-U", login.GetWho() + "%" + login.GetPassword()},
		local: filepath.Join(dir, "upload"), files: files,
	}
	w.put = withRestarts(func(p *program) error {
		return p.run(fmt.Sprintf("put %q file-%d", w.local, w.next%files), "average", "NT_STATUS")
	}, "stdbuf", w.args...)
	return w
}

func uploadContent(i int) []byte { return bytes.Repeat(fmt.Appendf(nil, "%09d\n", i), 2000) }

func (w *smbWriter) upload(ctx context.Context, i int) error {
	w.next = i
	if err := os.WriteFile(w.local, uploadContent(i), 0o600); err != nil {
		return err
	}
	return w.put(ctx, i)
}

// verify checks that each file has its last upload.
func (w *smbWriter) verify(ctx context.Context, uploaded int) error {
	p, err := startProgram(ctx, "stdbuf", w.args...)
	if err != nil {
		return err
	}
	defer p.kill()
	for i := max(0, uploaded-w.files); i < uploaded; i++ {
		if err := p.run(fmt.Sprintf("get file-%d %q", i%w.files, w.local), "average", "NT_STATUS"); err != nil {
			return fmt.Errorf("smbclient: %w", err)
		}
		got, err := os.ReadFile(w.local)
		if err != nil {
			return err
		}
		if !bytes.Equal(got, uploadContent(i)) {
			return fmt.Errorf("smbclient: upload %d: its file has %d other bytes, which start with %.10q", i, len(got), got)
		}
	}
	return nil
}

// newNFSReader reads a sparse file of a terabyte with libnfs.
func newNFSReader(ctx context.Context, location string) (step, error) {
	host, path, _ := strings.Cut(location, ":")
	mount, err := nfsclient.Mount(ctx, nfsclient.Config{Address: net.JoinHostPort(host, "2049"), Path: path, Name: "creator"})
	if err != nil {
		return nil, err
	}
	file, err := mount.Open(ctx, "sparse")
	if err == nil {
		err = file.WriteAt(ctx, []byte{0}, 1<<40)
	}
	data := make([]byte, readSize)
	read := func(p *program) error {
		n, err := io.ReadFull(p.out, data)
		if err == nil {
			return nil
		}
		message := bytes.Trim(data[:n], "\x00\n")
		if bytes.Contains(message, []byte("NFS4ERR_GRACE")) {
			return errGrace
		}
		return fmt.Errorf("nfs-cat: %.200q: %w", message, err)
	}
	return withRestarts(read, "nfs-cat", "nfs://"+host+path+"/sparse?version=4"), errors.Join(err, mount.Close())
}
