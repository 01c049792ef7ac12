package ganesha

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// logBufferSize lets Ganesha continue while this process hangs, for some 30,000 messages.
	logBufferSize = 16 << 20
	// maxLogMessage exceeds the longest message of Ganesha.
	maxLogMessage = 64 << 10
	// logDrainTimeout limits the wait for the end of the log, which a descendant may keep open.
	logDrainTimeout = 2 * time.Second
)

// openLogPipe returns the file to which a Ganesha logs, and passes its lines to the two functions.
// finish closes it after Ganesha has exited, and waits for the last line.
//
// The messages about clients quote what they have sent, including line breaks. A packet socket
// preserves the boundaries of writes, so that a client cannot forge a line.
func openLogPipe(eachLine, eachAboutClient func(string)) (log *os.File, finish func(), _ error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("log pipe: %w", err)
	}
	if err := unix.SetNonblock(ends[0], true); err != nil {
		return nil, nil, fmt.Errorf("log pipe: %w", errors.Join(err, unix.Close(ends[0]), unix.Close(ends[1])))
	}
	// Without CAP_NET_ADMIN the default size remains, and Ganesha waits for this process earlier.
	_ = unix.SetsockoptInt(ends[1], unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, logBufferSize)
	reader, log := os.NewFile(uintptr(ends[0]), "log"), os.NewFile(uintptr(ends[1]), "log")
	done := make(chan struct{})
	go func() {
		defer close(done)
		lines, message := tool.Lines{Each: eachLine}, make([]byte, maxLogMessage)
		for {
			n, err := reader.Read(message)
			if err != nil {
				return
			}
			first, _, _ := strings.Cut(string(message[:n]), "\n")
			if l, ok := parseLogLine(first); ok && l.component == "CLIENT ID" {
				eachAboutClient(l.text)
				eachLine(first)
			} else {
				_, _ = lines.Write(message[:n]) // It cannot fail.
			}
		}
	}()
	return log, func() {
		// These calls fail only for a closed file.
		_, _ = log.Close(), reader.SetReadDeadline(time.Now().Add(logDrainTimeout))
		<-done
		_ = reader.Close()
	}, nil
}
