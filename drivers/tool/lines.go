package tool

import "bytes"

// Lines is an io.Writer that calls Each for every complete line, for example of a child's log.
type Lines struct {
	Each func(string)
	rest []byte
}

const maxLine = 64 << 10

// Write implements io.Writer.
func (l *Lines) Write(data []byte) (int, error) {
	l.rest = append(l.rest, data...)
	for {
		end := bytes.IndexByte(l.rest, '\n')
		if end < 0 {
			break
		}
		l.Each(string(l.rest[:end]))
		l.rest = l.rest[end+1:]
	}
	if len(l.rest) > maxLine { // Discard the partial line: no expected line is this long.
		l.rest = nil
	}
	return len(data), nil
}
