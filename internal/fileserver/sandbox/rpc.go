package sandbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// Each call has a stream socket of its own. The parent sends one end of it over the control socket,
// with the method's name and any other files. The stream carries one request and one response as
// MessagePack, and closing it cancels the call. So calls never wait for each other. Both ends are the
// same binary, so the format needs no version.

const (
	// callTimeout limits calls whose context has no earlier deadline.
	callTimeout     = 5 * time.Minute
	maxMessageBytes = 64 << 20
	maxFiles        = 3
)

// errDisconnected means that the child closed a socket without a response.
var errDisconnected = errors.New("the share server has closed the connection")

type response struct {
	Result []byte // encoded
	Error  *remoteError
}

// fieldTag is the struct tag with which the drivers' types mark the fields that stay in the process.
const fieldTag = "json"

func marshal(value any) ([]byte, error) {
	var data bytes.Buffer
	encoder := msgpack.NewEncoder(&data)
	encoder.SetCustomStructTag(fieldTag)
	err := encoder.Encode(value)
	return data.Bytes(), err
}

func unmarshal(data []byte, value any) error {
	decoder := msgpack.NewDecoder(bytes.NewReader(data))
	decoder.SetCustomStructTag(fieldTag)
	return decoder.Decode(value)
}

func writeMessage(w io.Writer, value any) error {
	data, err := marshal(value)
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

// remoteError is an error of the child, with the texts of the sentinels that it wraps.
type remoteError struct {
	Text      string
	Sentinels []string
}

func newRemoteError(err error) *remoteError {
	remote := &remoteError{Text: err.Error()}
	for _, sentinel := range cairn.Sentinels() {
		if errors.Is(err, sentinel) {
			remote.Sentinels = append(remote.Sentinels, sentinel.Error())
		}
	}
	return remote
}

func (e *remoteError) Error() string { return e.Text }

func (e *remoteError) Unwrap() []error {
	return slices.DeleteFunc(cairn.Sentinels(), func(sentinel error) bool { return !slices.Contains(e.Sentinels, sentinel.Error()) })
}

// socketPair returns a connection, and its other end for the child.
func socketPair(kind int) (*net.UnixConn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("socket pair: %w", err)
	}
	theirs := os.NewFile(uintptr(fds[1]), "socket")
	ours, err := toConn(os.NewFile(uintptr(fds[0]), "socket"))
	if err != nil {
		return nil, nil, errors.Join(err, theirs.Close())
	}
	return ours, theirs, nil
}

// toConn converts a Unix socket to a connection, and closes the file.
func toConn(file *os.File) (*net.UnixConn, error) {
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// client is the parent's end of the control socket.
type client struct{ control *net.UnixConn }

func (c *client) call(ctx context.Context, method string, request, result any, files ...*os.File) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var reply response
	err := ctx.Err()
	if err == nil {
		err = c.roundTrip(ctx, method, request, &reply, files)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("the share server has not responded: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
	case err != nil:
		return fmt.Errorf("%w: %w", err, cairn.ErrUnavailable)
	case reply.Error != nil:
		return reply.Error
	case result == nil:
		return nil
	}
	return unmarshal(reply.Result, result)
}

func (c *client) roundTrip(ctx context.Context, method string, request any, reply *response, files []*os.File) error {
	conn, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	err = c.send(method, append([]*os.File{theirs}, files...))
	_ = theirs.Close()
	if errors.Is(err, unix.EAGAIN) {
		return errors.New("the share server accepts no more calls")
	}
	if err == nil {
		err = writeMessage(conn, request)
	}
	if err == nil {
		err = msgpack.NewDecoder(io.LimitReader(conn, maxMessageBytes)).Decode(reply)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errDisconnected, err)
	}
	return nil
}

// send starts a call. It fails instead of blocking if a stopped child has let the socket fill up.
func (c *client) send(method string, files []*os.File) error {
	var fds []int
	for _, file := range files {
		fds = append(fds, int(file.Fd()))
	}
	raw, err := c.control.SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Control(func(fd uintptr) {
		sendErr = unix.Sendmsg(int(fd), []byte(method), unix.UnixRights(fds...), nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	})
	return errors.Join(err, sendErr)
}

// handler runs one method in the child. The files are closed when it returns.
type handler func(ctx context.Context, request []byte, files []*os.File) (any, error)

// handle adapts a method without files to a handler.
func handle[Request, Result any](method func(context.Context, Request) (Result, error)) handler {
	return handleFiles(func(ctx context.Context, request Request, _ []*os.File) (Result, error) { return method(ctx, request) })
}

func handleFiles[Request, Result any](method func(context.Context, Request, []*os.File) (Result, error)) handler {
	return func(ctx context.Context, data []byte, files []*os.File) (any, error) {
		var request Request
		if err := unmarshal(data, &request); err != nil {
			return nil, err
		}
		return method(ctx, request, files)
	}
}

// serve runs calls until the parent closes the control socket.
func serve(control *net.UnixConn, methods map[string]handler) error {
	name, rights := make([]byte, 64), make([]byte, unix.CmsgSpace(4*maxFiles))
	for {
		n, rightsLen, _, _, err := control.ReadMsgUnix(name, rights)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		method := methods[string(name[:n])]
		messages, err := unix.ParseSocketControlMessage(rights[:rightsLen])
		if err != nil || len(messages) != 1 || method == nil {
			return errors.Join(fmt.Errorf("call %q: is malformed", name[:n]), err)
		}
		fds, err := unix.ParseUnixRights(&messages[0])
		if err != nil {
			return err
		}
		var files []*os.File
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "received"))
		}
		go serveCall(method, files[0], files[1:])
	}
}

// serveCall drops errors of the stream: the parent has given up, or sees the stream close.
func serveCall(method handler, stream *os.File, files []*os.File) {
	closeFiles := func() {
		for _, file := range files {
			_ = file.Close()
		}
	}
	defer closeFiles()
	// A child that was stopped finds calls that the parent abandoned long ago. Running an old
	// export now could undo a later change.
	poll := []unix.PollFd{{Fd: int32(stream.Fd())}}
	_, _ = unix.Poll(poll, 0)
	conn, err := toConn(stream)
	if err != nil {
		return
	}
	defer conn.Close()
	request, err := msgpack.NewDecoder(io.LimitReader(conn, maxMessageBytes)).DecodeRaw()
	if poll[0].Revents&unix.POLLHUP != 0 || err != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()
	var reply response
	result, err := method(ctx, request, files)
	if err == nil {
		reply.Result, err = marshal(result)
	}
	if err != nil {
		reply.Error = newRemoteError(err)
	}
	closeFiles() // An open mount would keep its file system busy after the response.
	_ = writeMessage(conn, reply)
}
