package busyclient

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	volumeSize, blockSize = 64 << 20, 4 << 10
	blocks                = volumeSize / blockSize
)

// Disk is a volume of 64 MiB in qemu-io, which reconnects by itself.
type Disk struct{ qemu *program }

// OpenNBD opens an attachment with the options that Cairn prints, until ctx is done. It stores the CA
// certificate in dir.
func OpenNBD(ctx context.Context, to *cairnv1.ConnectionData, ca []byte, dir string) (*Disk, error) {
	host, port, err := net.SplitHostPort(to.GetTargetPortal())
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "ca-cert.pem"), ca, 0o600); err != nil {
		return nil, err
	}
	return openDisk(ctx, "tls-creds-x509,id=tls,endpoint=client,dir="+dir, fmt.Sprintf(
		"driver=nbd,server.type=inet,server.host=%s,server.port=%s,export=%s,tls-creds=tls,reconnect-delay=120,open-timeout=60",
		host, port, to.GetExportName()))
}

// OpenISCSI opens an attachment until ctx is done.
func OpenISCSI(ctx context.Context, to *cairnv1.ConnectionData, initiator string) (*Disk, error) {
	return openDisk(ctx, "secret,id=chap,data="+to.GetAuthPassword(), fmt.Sprintf(
		"driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,user=%s,password-secret=chap,initiator-name=%s",
		to.GetTargetPortal(), to.GetTargetIqn(), to.GetTargetLun(), to.GetAuthUsername(), initiator))
}

func openDisk(ctx context.Context, object, options string) (*Disk, error) {
	qemu, err := startProgram(ctx, "qemu-io", "--object", object, "--image-opts", options)
	return &Disk{qemu}, err
}

// Close ends qemu-io.
func (d *Disk) Close() { d.qemu.kill() }

// describeBlock returns the nonzero pattern, the offset and the length of block i.
func describeBlock(i int) string {
	return fmt.Sprintf("-P %d %d %d", 1+i%251, i%blocks*blockSize, blockSize)
}

// WriteBlock writes block i and flushes it.
func (d *Disk) WriteBlock(_ context.Context, i int) error {
	return d.qemu.run("write -f "+describeBlock(i), "wrote 4096/4096", "write failed")
}

// VerifyBlocks reads the written blocks, and checks their patterns.
func (d *Disk) VerifyBlocks(written int) error {
	for i := max(0, written-blocks); i < written; i++ {
		// qemu-io reports a wrong pattern before the line about the read.
		if err := d.qemu.run("read "+describeBlock(i), "read 4096/4096", " failed"); err != nil {
			return err
		}
	}
	return nil
}
