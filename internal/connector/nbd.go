package connector

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// handshakeTimeout limits the handshake with an NBD server.
	handshakeTimeout = 10 * time.Second
	// tailTimeout limits the write of an image's last, partial sector. The server may flush
	// gigabytes before it acknowledges the write.
	tailTimeout = 30 * time.Minute
	// writeTimeout limits the handshake and each request of withNBDWriter.
	writeTimeout = 2 * time.Minute
)

func nbdForQEMU(d Disk, id, tlsDir string) (o QEMUOptions) {
	// Without keep-alive, QEMU waits forever for the response of a node that has lost power.
	o.Blockdev = fmt.Sprintf("driver=nbd,server.type=inet,server.host=%s,server.port=%s,server.keep-alive=on,export=%s,reconnect-delay=60", d.Host, d.Port, d.GetExportName())
	if d.GetTls() {
		o.Object = fmt.Sprintf("tls-creds-x509,id=%s-tls,endpoint=client,dir=%s", id, tlsDir)
		o.Blockdev += ",tls-creds=" + id + "-tls"
	}
	return o
}

func nbdForLibvirt(d Disk) LibvirtSource {
	tls := "no"
	if d.GetTls() {
		tls = "yes"
	}
	return LibvirtSource{Attributes: fmt.Sprintf("protocol='nbd' name='%s' tls='%s'", escapeXML(d.GetExportName()), tls)}
}

func withNBDTarget(ctx context.Context, a *pb.Attachment, ca *x509.CertPool, use func(Target) error) error {
	if len(a.GetUrls()) == 0 {
		return fmt.Errorf("attachment %s: has no URL: %w", a.GetId(), cairn.ErrPrecondition)
	}
	// Connect qemu-img through a local tunnel that handles TLS. To use TLS itself, qemu-img would
	// need the CA in a temporary directory, which a killed process would leave behind.
	at := a.GetConnection().GetData()
	tunnel, err := client.OpenTunnel(ctx, at.GetTargetPortal(), ca, handshakeTimeout)
	if err != nil {
		return err
	}
	err = use(Target{
		Options: fmt.Sprintf("driver=nbd,host=127.0.0.1,port=%d,export=%s", tunnel.Port(), at.GetExportName()), Secret: at.GetExportName(),
		WriteTail: func(ctx context.Context, tail []byte, offset int64) error {
			return writeNBDTail(ctx, a.GetUrls()[0], ca, tail, offset)
		},
	})
	if unreachable := tunnel.Close(); unreachable != nil {
		return fmt.Errorf("cannot reach the NBD port %s: %v; check the firewalls in between: %w", at.GetTargetPortal(), unreachable, cairn.ErrPrecondition)
	}
	return err
}

func writeNBDTail(ctx context.Context, url string, ca *x509.CertPool, tail []byte, offset int64) error {
	server, err := client.Dial(ctx, url, ca, handshakeTimeout)
	if err != nil {
		return err
	}
	// The server has already acknowledged the write, so a close error does not matter.
	defer func() { _ = server.Close() }()
	defer context.AfterFunc(ctx, func() { _ = server.Conn().Close() })()
	server.SetTimeout(tailTimeout)
	if err := server.Write(tail, offset); err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("the server could not store the image: %v; for the pool and its free space, an operator can see: cairn pool list: %w", err, cairn.ErrPrecondition))
	}
	return nil
}

func withNBDWriter(ctx context.Context, a *pb.Attachment, ca *x509.CertPool, use func(WriteFunc) error) error {
	urls := a.GetUrls()
	if len(urls) == 0 {
		return fmt.Errorf("attachment %s: has no URL: %w", a.GetId(), cairn.ErrPrecondition)
	}
	server, err := client.Dial(ctx, urls[len(urls)-1], ca, writeTimeout)
	if err != nil {
		return err
	}
	defer server.Close()
	return use(server.Write)
}
