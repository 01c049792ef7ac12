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

// span is a byte range of a volume.
type span struct {
	start, end  int64
	isDiscarded bool // The range was discarded and reads as zeros.
}

// diffVolumes returns the ranges that differ between two thin volumes, in ascending order, without
// reading their data. If both are the same volume, it returns all ranges that were ever written.
func (o *op) diffVolumes(from, to volume) ([]span, error) {
	if err := o.checkThinDelta(); err != nil {
		return nil, err
	}
	// Serialize the comparisons, because a thin pool can have only one metadata snapshot at a time.
	return calls.Do(o.ctx, &o.calls, "metadata snapshot", func() ([]span, error) {
		err := o.sendThinPoolMessage("reserve_metadata_snap")
		if errors.Is(err, cairn.ErrInUse) { // An earlier process left its metadata snapshot behind.
			if err = o.sendThinPoolMessage("release_metadata_snap"); err == nil {
				err = o.sendThinPoolMessage("reserve_metadata_snap")
			}
		}
		if err != nil {
			return nil, err
		}
		spans, err := o.runThinDelta(from, to)
		// Release the metadata snapshot even after cancellation, or the pool could not reuse its
		// blocks.
		return spans, errors.Join(err, o.withoutCancel().sendThinPoolMessage("release_metadata_snap"))
	})
}

// poolDeviceMapperName returns the device-mapper name of a thin pool component, such as "-tpool".
func (p *store) poolDeviceMapperName(part string) string {
	escaper := strings.NewReplacer("-", "--")
	return escaper.Replace(p.group) + "-" + escaper.Replace(p.thin) + part
}

func (o *op) sendThinPoolMessage(text string) error {
	c := tool.Cmd{Name: "dmsetup", Args: []string{"message", o.poolDeviceMapperName("-tpool"), "0", text}}
	return o.runModifyingStep(c.String(), func() error {
		_, err := o.runTool(c)
		return err
	})
}

// runThinDelta compares two volumes by running thin_delta on the metadata snapshot.
func (o *op) runThinDelta(from, to volume) (spans []span, err error) {
	c := tool.Cmd{Name: "thin_delta", Args: []string{
		"-m", "--thin1", strconv.FormatInt(int64(from.Thin), 10), "--thin2", strconv.FormatInt(int64(to.Thin), 10), "/dev/mapper/" + o.poolDeviceMapperName("_tmeta"),
	}}
	out, in := io.Pipe()
	parsed := make(chan error, 1)
	go func() {
		var err error
		spans, err = parseThinDeltaOutput(out, from.Thin == to.Thin)
		out.CloseWithError(err)
		parsed <- err
	}()
	_, err = o.runner.Stream(o.ctx, c, nil, in)
	in.CloseWithError(err)
	return spans, errors.Join(messages.Diagnose(err), <-parsed)
}

// parseThinDeltaOutput parses the XML output of thin_delta. With includeSame it also returns
// identical ranges.
func parseThinDeltaOutput(r io.Reader, includeSame bool) ([]span, error) {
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
			attrs, err := parseNumericAttrs(e)
			if err != nil {
				return nil, err
			}
			switch kind := e.Name.Local; kind {
			case "superblock":
				block = attrs["data_block_size"] * 512
			case "different", "right_only", "left_only", "same":
				if kind != "same" || includeSame {
					spans = appendSpan(spans, span{attrs["begin"] * block, (attrs["begin"] + attrs["length"]) * block, kind == "left_only"})
				}
			}
		}
	}
}

// appendSpan appends a span, merging it with the last one if they are adjacent and of the same
// kind.
func appendSpan(spans []span, next span) []span {
	if n := len(spans); n > 0 && spans[n-1].end == next.start && spans[n-1].isDiscarded == next.isDiscarded {
		spans[n-1].end = next.end
		return spans
	}
	return append(spans, next)
}

func parseNumericAttrs(e xml.StartElement) (map[string]int64, error) {
	attrs := make(map[string]int64)
	for _, a := range e.Attr {
		switch a.Name.Local {
		case "data_block_size", "begin", "length":
			n, err := strconv.ParseInt(a.Value, 10, 64)
			if err != nil {
				return nil, fmt.Errorf("thin_delta: %s=%q: %w", a.Name.Local, a.Value, err)
			}
			attrs[a.Name.Local] = n
		}
	}
	return attrs, nil
}
