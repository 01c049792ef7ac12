package audit

import (
	"fmt"
	"os"
)

// lazyFile is a log file that is opened on the first write. The server can therefore start even if
// the file is missing or its disk is full.
type lazyFile struct {
	path string
	open *os.File
	torn bool // the last line was only partly written
}

// Write implements io.Writer. Each call must pass complete lines.
func (f *lazyFile) Write(line []byte) (int, error) {
	if f.open == nil {
		opened, err := os.OpenFile(f.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
		if err != nil {
			return 0, fmt.Errorf("audit log: %w", err)
		}
		f.open = opened
	}
	if f.torn {
		if _, err := f.open.WriteString("\n"); err != nil {
			return 0, fmt.Errorf("audit log: %w", err)
		}
		f.torn = false
	}
	n, err := f.open.Write(line)
	if err != nil {
		f.torn = n > 0
		return n, fmt.Errorf("audit log: %w", err)
	}
	return n, nil
}

// close closes the file, so that the next Write reopens it. It ignores errors, because every line
// has already been written.
func (f *lazyFile) close() {
	if f != nil && f.open != nil {
		_ = f.open.Close()
		f.open, f.torn = nil, false
	}
}
