package lvm

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// span is a part of a volume, in bytes.
type span struct {
	start, end int64
	gone       bool // it was given back, so it is zeros
}

// delta lists what differs between two volumes of the thin pool, in order, without reading either. If they are the same one it is all that was
// ever written.
func (o *op) delta(from, to volume) ([]span, error) {
	if err := o.checkThinDelta(); err != nil {
		return nil, err
	}
	return calls.Do(o.ctx, &o.calls, "metadata snapshot", func() ([]span, error) { // of which a thin pool can have one
		err := o.message("reserve_metadata_snap")
		if errors.Is(err, cairn.ErrInUse) { // an earlier process has left it
			if err = o.message("release_metadata_snap"); err == nil {
				err = o.message("reserve_metadata_snap")
			}
		}
		if err != nil {
			return nil, err
		}
		spans, err := o.compare(from, to)
		// Its blocks could not be used again, so it goes also when the caller has left.
		return spans, errors.Join(err, o.last().message("release_metadata_snap"))
	})
}

// device is the name that the device mapper has for a part of the thin pool.
func (p *store) device(part string) string {
	double := strings.NewReplacer("-", "--")
	return double.Replace(p.group) + "-" + double.Replace(p.thin) + part
}

func (o *op) message(text string) error {
	c := tool.Cmd{Name: "dmsetup", Args: []string{"message", o.device("-tpool"), "0", text}}
	return o.do(c.String(), func() error {
		_, err := o.run(c)
		return err
	})
}

// compare runs thin_delta on the metadata snapshot.
func (o *op) compare(from, to volume) (spans []span, err error) {
	c := tool.Cmd{Name: "thin_delta", Args: []string{
		"-m", "--thin1", strconv.FormatInt(int64(from.Thin), 10), "--thin2", strconv.FormatInt(int64(to.Thin), 10), "/dev/mapper/" + o.device("_tmeta"),
	}}
	out, in := io.Pipe()
	parsed := make(chan error, 1)
	go func() {
		var err error
		spans, err = parseDelta(out, from.Thin == to.Thin)
		out.CloseWithError(err)
		parsed <- err
	}()
	_, err = o.runner.Stream(o.ctx, c, nil, in)
	in.CloseWithError(err)
	return spans, errors.Join(messages.Diagnose(err), <-parsed)
}

// parseDelta reads what thin_delta says. whole: of what is the same, too.
func parseDelta(r io.Reader, whole bool) ([]span, error) {
	var spans []span
	block := int64(0)
	d := xml.NewDecoder(r)
	ended := false
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			if !ended {
				return nil, fmt.Errorf("thin_delta: no report: %w", io.ErrUnexpectedEOF)
			}
			return spans, nil
		}
		if err != nil {
			return nil, fmt.Errorf("thin_delta: %w", err)
		}
		switch e := token.(type) {
		case xml.EndElement:
			ended = e.Name.Local == "superblock"
		case xml.StartElement:
			found, err := numbers(e)
			if err != nil {
				return nil, err
			}
			switch kind := e.Name.Local; kind {
			case "superblock":
				block = found["data_block_size"] * 512
			case "different", "right_only", "left_only", "same":
				if kind != "same" || whole {
					spans = join(spans, span{found["begin"] * block, (found["begin"] + found["length"]) * block, kind == "left_only"})
				}
			}
		}
	}
}

// join adds a span, to the last one if it goes on there.
func join(spans []span, next span) []span {
	if n := len(spans); n > 0 && spans[n-1].end == next.start && spans[n-1].gone == next.gone {
		spans[n-1].end = next.end
		return spans
	}
	return append(spans, next)
}

func numbers(e xml.StartElement) (map[string]int64, error) {
	found := make(map[string]int64)
	for _, a := range e.Attr {
		switch a.Name.Local {
		case "data_block_size", "begin", "length":
			n, err := strconv.ParseInt(a.Value, 10, 64)
			if err != nil {
				return nil, fmt.Errorf("thin_delta: %s=%q: %w", a.Name.Local, a.Value, err)
			}
			found[a.Name.Local] = n
		}
	}
	return found, nil
}
