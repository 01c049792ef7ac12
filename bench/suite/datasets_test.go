package suite

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	mib       = 1 << 20
	blockSize = 4 << 10
	// ioTimeout bounds a request to a share or volume.
	ioTimeout = 2 * time.Minute
)

// dataset is a filled share or volume and a client that is connected to it.
type dataset struct {
	name        string
	description string // such as "100000 files"
	// write durably replaces existing data. Each n selects another place.
	write func(n int, data []byte) error
}

func randomData(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.Read(data) // Read never fails.
	return data
}

// createFilledShare creates a share whose files have 1 KiB each, in directories of up to 100.
func (c *poolCluster) createFilledShare(name string, count int) dataset {
	c.b.Helper()
	ctx := c.b.Context()
	c.awaitTask(c.api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{Name: name, Type: "files", Size: 64*mib + int64(count)*16<<10}))
	access, err := c.api.Access().AllowAccess(ctx, &cairnv1.AllowAccessRequest{Target: &cairnv1.AccessTarget{Share: name}, Kind: "user", Who: name, Level: "rw"})
	c.awaitTask(access, err)
	ca, err := c.CA()
	c.mustSucceed(err)
	files, err := dav.New(dav.Config{
		URL: c.getShare(name).GetLocations()[0].GetUrl(), CA: ca, User: name, Password: access.GetPassword().GetPassword(), Connections: uploaders, Timeout: ioTimeout,
	})
	c.mustSucceed(err)
	c.b.Cleanup(files.Close)
	perDir := min(count, 100)
	dirs := count / perDir
	write := func(n int, data []byte) error {
		return files.Put(ctx, fmt.Sprintf("%d/%d", n/perDir%dirs, n%perDir), bytes.NewReader(data), int64(len(data)))
	}
	c.mustSucceed(files.Mkdir(ctx, "0"))
	for n := range perDir {
		c.mustSucceed(write(n, randomData(1<<10)))
	}
	// Copy in batches, because runLoad has a time limit.
	for first := 1; first < dirs; first += 100 {
		_, err := runLoad(ctx, uploaders, min(100, dirs-first), func(ctx context.Context, n int) error { return files.Copy(ctx, "0", fmt.Sprint(first+n)) })
		c.mustSucceed(err)
	}
	return dataset{name: name, description: fmt.Sprint(dirs*perDir, " files"), write: write}
}

// volumeHost is a host that has attached a volume over NBD with TLS.
type volumeHost struct {
	dataset
	size   int64
	dial   func() (*nbd.Client, error)
	client *nbd.Client
}

// createFilledVolume creates a volume and writes all of its blocks.
func (c *poolCluster) createFilledVolume(name string, sizeMiB int) *volumeHost {
	c.b.Helper()
	ctx, h := c.b.Context(), &volumeHost{size: int64(sizeMiB) * mib}
	h.dataset = dataset{name: "volume/" + name, description: fmt.Sprintf("a full volume of %.3g GiB", float64(sizeMiB)/1024), write: h.writeOrReconnect}
	c.awaitTask(c.api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{Name: name, Type: "block", Format: "block", Size: h.size}))
	request := &cairnv1.AttachVolumeRequest{Volume: name, Host: "bench"}
	c.awaitTask(c.api.Volumes().AttachVolume(ctx, request))
	attached, err := c.api.Volumes().AttachVolume(ctx, request) // A repeated request returns the URLs.
	c.mustSucceed(err)
	h.dial = c.newVolumeDialer(attached.GetAttachment().GetUrls()[0])
	h.client, err = h.dial()
	c.mustSucceed(err)
	c.b.Cleanup(func() { _ = h.client.Close() }) // The server may have closed the connection.
	c.mustSucceed(h.overwriteAll())
	return h
}

// newVolumeDialer returns a function that connects to an attachment's URL.
func (s *processCluster) newVolumeDialer(url string) func() (*nbd.Client, error) {
	s.b.Helper()
	pem, err := s.CA()
	s.mustSucceed(err)
	ca := x509.NewCertPool()
	ca.AppendCertsFromPEM(pem)
	return func() (*nbd.Client, error) { return nbd.Dial(s.b.Context(), url, ca, ioTimeout) }
}

func (h *volumeHost) overwriteAll() error {
	offsets := make([]int64, h.size/mib)
	for i := range offsets {
		offsets[i] = int64(i) * mib
	}
	_, err := h.runRequests(nbd.Write, mib, 4, offsets)
	return err
}

// writeOrReconnect repeats a failed write on a new connection, as a host does during a promotion.
func (h *volumeHost) writeOrReconnect(n int, data []byte) error {
	offset := int64(n) * mib % h.size
	err := h.client.Write(data, offset)
	for deadline := time.Now().Add(ioTimeout); err != nil && time.Now().Before(deadline); {
		var next *nbd.Client
		if next, err = h.dial(); errors.Is(err, context.Canceled) {
			break
		} else if err != nil {
			local.Pause(context.Background(), 5*time.Millisecond)
			continue
		}
		_ = h.client.Close() // The connection has already failed.
		h.client = next
		err = next.Write(data, offset)
	}
	return err
}

// runRequests reads or writes size bytes at each offset, in batches of depth requests, and returns
// the requests per second. It then flushes the volume, which the rate does not include.
func (h *volumeHost) runRequests(command uint16, size, depth int, offsets []int64) (float64, error) {
	conn, payload, reply := h.client.Conn(), randomData(size), make([]byte, nbd.ReplySize)
	if command == nbd.Read {
		payload, reply = nil, make([]byte, nbd.ReplySize+size)
	}
	var requests []byte
	replies, start := bufio.NewReader(conn), time.Now()
	for batch := range slices.Chunk(offsets, depth) {
		requests = requests[:0]
		for i, offset := range batch {
			requests = append(nbd.Request{Command: command, Cookie: uint64(i), Offset: uint64(offset), Length: uint32(size)}.Append(requests), payload...)
		}
		if err := conn.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
			return 0, err
		}
		if _, err := conn.Write(requests); err != nil {
			return 0, err
		}
		for range batch {
			if err := readReply(replies, reply); err != nil {
				return 0, fmt.Errorf("%s: %w", h.name, err)
			}
		}
	}
	rate := float64(len(offsets)) / time.Since(start).Seconds()
	return rate, h.client.Flush()
}

// readReply fills buffer with the header and the data of a successful reply.
func readReply(r io.Reader, buffer []byte) error {
	if _, err := io.ReadFull(r, buffer[:nbd.ReplySize]); err != nil {
		return err
	}
	reply, err := nbd.ParseReply(buffer)
	if err != nil {
		return err
	}
	if reply.Error != 0 {
		return fmt.Errorf("error %d of the server", reply.Error)
	}
	_, err = io.ReadFull(r, buffer[nbd.ReplySize:])
	return err
}
