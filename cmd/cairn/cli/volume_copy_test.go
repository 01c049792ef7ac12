package cli

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
)

type openGuard struct{}

func (openGuard) Check(cairn.ReplicaID, uint64) error { return nil }

// TestImportToFullDisk: a thin device accepts every write into its cache, and fails only the flush.
func TestImportToFullDisk(t *testing.T) {
	const size = 4 << 20
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	if _, err := exec.LookPath("qemu-img"); err != nil || unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m") != nil {
		t.Skip("needs root and qemu-img: apt-get install qemu-utils")
	}
	defer func() { check(unix.Unmount(dir, unix.MNT_DETACH)) }()
	thin := filepath.Join(dir, "thin")
	check(errors.Join(os.WriteFile(thin, nil, 0o600), os.Truncate(thin, size)))
	out, err := exec.Command("losetup", "--find", "--show", thin).Output()
	if err != nil {
		t.Skipf("needs a loop device: %v", err)
	}
	device := strings.TrimSpace(string(out))
	defer func() { check(exec.Command("losetup", "--detach", device).Run()) }()

	certified := httptest.NewTLSServer(nil)
	certified.Close()
	exporter, err := nbd.New(nbd.Config{
		Plain: true, TLS: &tls.Config{Certificates: certified.TLS.Certificates}, Guard: openGuard{}, Logger: slog.New(slog.DiscardHandler),
	})
	check(err)
	spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: "r"}, Share: "db", Root: device, Size: size, Rules: []cairn.AccessRule{{
		Kind: cairn.AccessHost, Who: "h", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte("salt"), "secret"),
	}}}
	_, err = exporter.Export(t.Context(), spec)
	check(err)
	defer func() { check(exporter.Unexport(t.Context(), spec.ID)) }()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	serving, stop := context.WithCancel(t.Context())
	served := make(chan error)
	go func() { served <- exporter.Serve(serving, listener) }()
	defer func() { stop(); check(<-served) }()

	disk := attachedDisk{ref: "volume/db", size: size, url: fmt.Sprintf("nbds://%s/db/secret", listener.Addr()), ca: x509.NewCertPool()}
	disk.ca.AddCert(certified.Certificate())
	disk.Options = fmt.Sprintf("driver=nbd,host=127.0.0.1,port=%d,export=db/secret", listener.Addr().(*net.TCPAddr).Port)
	fill := func(data int) error {
		content := append(bytes.Repeat([]byte{1}, data), make([]byte, size-data)...)
		image, err := diskimage.Read(t.Context(), bytes.NewReader(content), diskimage.Options{})
		check(err)
		defer image.Close()
		return disk.fill(t.Context(), image)
	}
	if err := fill(size / 8); err != nil {
		t.Errorf("import of an image that fits without its zeros: %v", err)
	}
	if err := fill(size); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("import of an image that does not fit: %v, want a rejection", err)
	}
}
