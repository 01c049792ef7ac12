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

// newSMBWriter uploads a file again and again. Its timeout is so long that only the server can end a wait.
func newSMBWriter(host, share string, login *cairnv1.NewPassword, dir string) (step, error) {
	file := filepath.Join(dir, "upload")
	put := func(p *program) error { return p.run(fmt.Sprintf("put %q file", file), "average", "NT_STATUS") }
	write := withRestarts(put, "stdbuf", "-oL", "smbclient", "//"+host+"/"+share, "--timeout=600", "-U", login.GetWho()+"%"+login.GetPassword())
	return write, os.WriteFile(file, make([]byte, 20000), 0o600)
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
