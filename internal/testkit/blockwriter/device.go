package blockwriter

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// An attempt is short, because it may hang on a stopped node.
	queryTimeout, dialTimeout = time.Second, 3 * time.Second
	retryInterval             = 100 * time.Millisecond
	journalLimit              = 64 << 20
)

// device takes the place of the kernel's NBD driver in front of a disk.Relay, so it needs no root.
type device struct {
	cfg   Config
	roots *x509.CertPool
	relay *disk.Relay
	size  atomic.Int64
	// losses counts the reconnects after which the relay has repeated acknowledged writes.
	losses        atomic.Int64
	url, verifier string // of the last connection

	conn    net.Conn
	sending sync.Mutex
	pending sync.Map // *request by cookie
	cookies atomic.Uint64
}

type request struct {
	into []byte // receives the data of a read
	done chan error
}

func openDevice(ctx context.Context, cfg Config) (*device, error) {
	d := &device{cfg: cfg, roots: x509.NewCertPool()}
	d.roots.AppendCertsFromPEM(cfg.CA)
	server, err := d.connect(ctx)
	if err != nil {
		return nil, err
	}
	d.size.Store(server.Size)
	ours, theirs := net.Pipe()
	d.conn, d.relay = ours, disk.NewRelay(disk.Config{
		Kernel: theirs, Server: server, Open: d.connect, WaitForMove: d.waitForMove, Keep: journalLimit,
		Grown: func(size int64) error { d.size.Store(size); return nil },
	})
	return d, nil
}

// queryURL returns "" if no node is known to serve the volume.
func (d *device) queryURL(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	response, err := d.cfg.API.Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: d.cfg.Volume})
	if err != nil {
		return "", nil //nolint:nilerr // The cluster may be down, and the callers retry.
	}
	for _, a := range response.GetAttachments() {
		switch {
		case a.GetId() != d.cfg.Attachment || cairn.RuleState(a.GetState()).Denied():
		case len(a.GetUrls()) == 0:
			return "", nil
		default:
			return a.GetUrls()[0], nil
		}
	}
	return "", errors.New("the attachment has been removed")
}

func (d *device) connect(ctx context.Context) (*nbd.Client, error) {
	for ; ctx.Err() == nil; sleep(ctx, retryInterval) {
		url, err := d.queryURL(ctx)
		if err != nil {
			return nil, err
		}
		server, err := nbd.Dial(ctx, url, d.roots, dialTimeout)
		if err != nil {
			continue
		}
		if d.url != "" && (server.State.Verifier == "" || server.State.Verifier != d.verifier) {
			d.losses.Add(1)
		}
		d.url, d.verifier = url, server.State.Verifier
		return server, nil
	}
	return nil, ctx.Err()
}

func (d *device) waitForMove(ctx context.Context) bool {
	for ; ctx.Err() == nil; sleep(ctx, retryInterval) {
		if url, err := d.queryURL(ctx); err != nil || url != "" && url != d.url {
			return true
		}
	}
	return false
}

// do runs one request. data is the payload of a write, or the buffer of a read.
func (d *device) do(ctx context.Context, q nbd.Request, data []byte) error {
	r := &request{done: make(chan error, 1)}
	q.Cookie = d.cookies.Add(1)
	message := q.Append(nil)
	if q.Command == nbd.Write {
		message = append(message, data...)
	} else {
		r.into = data
	}
	d.pending.Store(q.Cookie, r)
	d.sending.Lock()
	_, err := d.conn.Write(message)
	d.sending.Unlock()
	if err != nil {
		<-ctx.Done() // The relay has stopped, and reports why.
	}
	select {
	case err := <-r.done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// readReplies completes requests until the relay stops.
func (d *device) readReplies() error {
	for header := make([]byte, nbd.ReplySize); ; {
		if _, err := io.ReadFull(d.conn, header); err != nil {
			return nil //nolint:nilerr // The relay reports why it has stopped.
		}
		reply, err := nbd.ParseReply(header)
		if err != nil {
			return err
		}
		found, ok := d.pending.LoadAndDelete(reply.Cookie)
		if !ok {
			return fmt.Errorf("reply %d: matches no request", reply.Cookie)
		}
		r := found.(*request)
		if reply.Error != 0 {
			err = syscall.Errno(reply.Error)
		} else {
			_, err = io.ReadFull(d.conn, r.into)
		}
		r.done <- err
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
