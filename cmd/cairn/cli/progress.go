package cli

import (
	"fmt"
	"io"
	"sync"
	"time"
)

// progress displays the state of a task. On a terminal it redraws one line, with --progress it
// prints a line per state, and otherwise it is silent. On a terminal, a goroutine updates the
// elapsed time until close is called.
type progress struct {
	out       io.Writer
	resource  string
	style     progressStyle
	now       func() time.Time
	startedAt time.Time
	stop      chan struct{}
	wg        sync.WaitGroup

	mu   sync.Mutex
	last string
}

type progressStyle uint8

const (
	progressNone progressStyle = iota
	progressLines
	progressLive
)

// clearLine moves the cursor to the start of the line and erases the line.
const clearLine = "\r\x1b[K"

func newProgress(out io.Writer, resource string, now func() time.Time, lines, terminal bool) *progress {
	p := &progress{out: out, resource: resource, now: now, startedAt: now(), stop: make(chan struct{})}
	switch {
	case lines:
		p.style = progressLines
	case terminal:
		p.style = progressLive
		p.wg.Go(p.redrawLoop)
	}
	return p
}

// redrawLoop redraws the line every second, to show that the command is still waiting.
func (p *progress) redrawLoop() {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-ticker.C:
			p.mu.Lock()
			p.redraw()
			p.mu.Unlock()
		}
	}
}

// setState records the task's current state and displays it.
func (p *progress) setState(state string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	changed := state != p.last
	p.last = state
	switch {
	case p.style == progressLive:
		p.redraw()
	case p.style == progressLines && changed:
		fmt.Fprintln(p.out, p.formatLine())
	}
}

// printAbove prints a line that stays.
func (p *progress) printAbove(line string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.style == progressLive {
		line = clearLine + line
	}
	fmt.Fprintln(p.out, line)
}

func (p *progress) redraw() {
	if p.last != "" {
		fmt.Fprint(p.out, clearLine+p.formatLine())
	}
}

func (p *progress) formatLine() string {
	return sanitizeLine(fmt.Sprintf("%s: %s, %s", p.resource, p.last, formatDuration(p.now().Sub(p.startedAt))))
}

// close stops the redraw goroutine and erases the progress line.
func (p *progress) close() {
	close(p.stop)
	p.wg.Wait()
	if p.style == progressLive {
		fmt.Fprint(p.out, clearLine)
	}
}
