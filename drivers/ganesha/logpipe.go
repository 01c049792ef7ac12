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
	// logPipeSize lets Ganesha continue while this process is slow. Each message takes a page.
	logPipeSize = 1 << 20
	// logDrainTimeout limits the wait for the end of the log, which a descendant may keep open.
	logDrainTimeout = 2 * time.Second
)

// openLogPipe returns the file to which a Ganesha logs, and passes its lines to the two functions.
// finish closes it after Ganesha has exited, and waits for the last line.
//
// The messages about clients quote what they have sent, including line breaks. The pipe preserves
// the boundaries of writes, so that a client cannot forge a line.
func openLogPipe(eachLine, eachAboutClient func(string)) (log *os.File, finish func(), _ error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_DIRECT|unix.O_CLOEXEC); err != nil {
		return nil, nil, fmt.Errorf("log pipe: %w", err)
	}
	if err := unix.SetNonblock(ends[0], true); err != nil {
		return nil, nil, fmt.Errorf("log pipe: %w", errors.Join(err, unix.Close(ends[0]), unix.Close(ends[1])))
	}
	_, _ = unix.FcntlInt(uintptr(ends[0]), unix.F_SETPIPE_SZ, logPipeSize) // The default size works too.
	reader, log := os.NewFile(uintptr(ends[0]), "log"), os.NewFile(uintptr(ends[1]), "log")
	done := make(chan struct{})
	go func() {
		defer close(done)
		lines, message := tool.Lines{Each: eachLine}, make([]byte, os.Getpagesize())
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
