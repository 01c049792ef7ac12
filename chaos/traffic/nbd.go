package traffic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
)

// nbdConnection implements volumeConnection.
type nbdConnection struct{ *nbd.Client }

func (c nbdConnection) size() int64 { return c.Size }

func (c nbdConnection) close() { _ = c.Close() }

// mayBeInTransit is false only if the primary has closed the connection itself.
func (c nbdConnection) mayBeInTransit(err error) bool {
	return c.State.IsForwarded || errors.Is(err, os.ErrDeadlineExceeded)
}

func (c nbdConnection) execute(_ context.Context, q nbd.Request, data []byte) error {
	switch q.Command {
	case nbd.Read:
		return c.Read(data, int64(q.Offset))
	case nbd.Flush:
		return c.Flush()
	}
	return sendChange(c.Conn(), append(q.Append(nil), data...))
}

// sendChange sends a request and waits for its reply. The client's own methods can neither trim nor
// write without FUA.
func sendChange(conn net.Conn, message []byte) error {
	if err := conn.SetDeadline(time.Now().Add(putTimeout)); err != nil {
		return err
	}
	if _, err := conn.Write(message); err != nil {
		return err
	}
	header := make([]byte, nbd.ReplySize)
	if _, err := io.ReadFull(conn, header); err != nil {
		return err
	}
	reply, err := nbd.ParseReply(header)
	if err == nil && reply.Error != 0 {
		err = fmt.Errorf("error %d of the server: %w", reply.Error, syscall.Errno(reply.Error))
	}
	return err
}
