package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"gopkg.in/yaml.v3"
)

// Column is one column of a table, or one line of a detail view.
type Column[T any] struct {
	Header string
	// Wide marks a column that appears only with -o wide and in detail views.
	Wide bool
	// Min is the minimum width. It keeps rows aligned when they are printed incrementally.
	Min int
	// Cell renders one item. Several values are separated by line breaks.
	Cell func(formatter, T) string
	// listOnly omits the column from the output of commands that change a resource, because its
	// value may not be final yet.
	listOnly bool
	// omitIfEmpty omits the column unless an item has a value in it. It must follow all others, so
	// that scripts find those in place.
	omitIfEmpty bool
}

// headerFor returns the column's header. A column of shares that has only volumes is called VOLUME.
func (c Column[T]) headerFor(f formatter, items ...T) string {
	isNoVolume := func(item T) bool { return !strings.HasPrefix(c.Cell(f, item), volumes.withKindPrefix("")) }
	if c.Header != "SHARE" || len(items) == 0 || slices.ContainsFunc(items, isNoVolume) {
		return c.Header
	}
	return "VOLUME"
}

// view defines how the CLI displays one API message type: its table columns and its resource
// reference.
type view[T proto.Message] struct {
	// ref returns the item's reference as other commands accept it, such as "share/docs".
	ref     func(T) string
	columns []Column[T]
}

// result is a command's output, renderable in every output format.
type result struct {
	// refs are the lines of -o name.
	refs []string
	// messages are the JSON and YAML output: an array if isList is set, otherwise a single object.
	messages []proto.Message
	isList   bool
	// text writes the table or plain-text output.
	text func(*bytes.Buffer, printer)
	// emptyNote is printed on stderr when a list is empty.
	emptyNote string
}

// newListResult returns a result that shows items as a table. If there are no items, emptyNote is
// printed on stderr.
func (v view[T]) newListResult(items []T, emptyNote string) result {
	res := result{isList: true, emptyNote: emptyNote}
	for _, item := range items {
		res.refs = append(res.refs, v.ref(item))
		res.messages = append(res.messages, item)
	}
	res.text = func(out *bytes.Buffer, p printer) { v.writeTable(out, p, items) }
	return res
}

// newRowResult returns command output that shows one item as a table row. Commands print it after
// changing the item.
func (v view[T]) newRowResult(item T) result {
	v.columns = slices.DeleteFunc(slices.Clone(v.columns), func(c Column[T]) bool { return c.listOnly })
	return result{
		refs: []string{v.ref(item)}, messages: []proto.Message{item},
		text: func(out *bytes.Buffer, p printer) { v.writeTable(out, p, []T{item}) },
	}
}

// newDetailResult returns a result that shows all fields of one item.
func (v view[T]) newDetailResult(item T) result {
	return result{
		refs: []string{v.ref(item)}, messages: []proto.Message{item},
		text: func(out *bytes.Buffer, p printer) { v.writeDetail(out, p, item) },
	}
}

// newMessageResult returns command output that consists of the given line in text mode, and of the
// given proto message in JSON or YAML mode.
func newMessageResult(ref, line string, message proto.Message) result {
	return result{
		refs: []string{ref}, messages: []proto.Message{message},
		text: func(out *bytes.Buffer, _ printer) { fmt.Fprintln(out, line) },
	}
}

// printer writes results in the selected output format.
type printer struct {
	formatter
	style   string // table, wide, json, yaml or name
	headers bool
	// terminal is true if stdout is a terminal.
	terminal bool
	// allProjects is true if the rows may belong to different projects.
	allProjects bool
}

// print renders the result and sends it to stdout in a single write.
func (p printer) print(stdout, stderr io.Writer, res result) error {
	var out bytes.Buffer
	switch p.style {
	case "name":
		for _, ref := range res.refs {
			fmt.Fprintln(&out, ref)
		}
	case "json", "yaml":
		encoded, err := encodeJSON(res)
		if err == nil && p.style == "yaml" {
			encoded, err = toYAML(encoded)
		}
		if err != nil {
			return fmt.Errorf("output: %w", err)
		}
		out.Write(encoded)
	default:
		res.text(&out, p)
	}
	if _, err := stdout.Write(out.Bytes()); err != nil {
		return fmt.Errorf("output: %w", err)
	}
	if res.isList && len(res.messages) == 0 && p.style != "json" && p.style != "yaml" {
		fmt.Fprintln(stderr, res.emptyNote)
	}
	return nil
}

// writeTable writes one row per item. For an empty table it writes the header only on a terminal.
func (v view[T]) writeTable(out *bytes.Buffer, p printer, items []T) {
	var rows [][]string
	columns := v.visibleColumns(p.style == "wide")
	if p.allProjects && p.style != "wide" { // Append it, so that scripts find the other columns in place.
		if i := slices.IndexFunc(v.columns, func(c Column[T]) bool { return c.Wide && c.Header == "PROJECT" }); i >= 0 {
			end := slices.IndexFunc(columns, func(c Column[T]) bool { return c.omitIfEmpty })
			if end < 0 {
				end = len(columns)
			}
			columns = slices.Insert(columns, end, v.columns[i])
		}
	}
	columns = withoutUnusedColumns(columns, p.formatter, items...)
	if p.headers && (len(items) > 0 || p.terminal) {
		header := make([]string, len(columns))
		for i, column := range columns {
			header[i] = column.headerFor(p.formatter, items...)
		}
		rows = append(rows, header)
	}
	for _, item := range items {
		row := make([]string, len(columns))
		for i, column := range columns {
			row[i] = strings.Join(splitTableCellIntoLines(column.Cell(p.formatter, item)), ",")
		}
		rows = append(rows, row)
	}
	widths := make([]int, len(columns))
	for i, column := range columns {
		widths[i] = column.Min
	}
	writeAligned(out, rows, widths)
}

// writeDetail writes one item as lines of field names and values.
func (v view[T]) writeDetail(out *bytes.Buffer, p printer, item T) {
	var rows [][]string
	for _, column := range withoutUnusedColumns(v.columns, p.formatter, item) {
		name := column.headerFor(p.formatter, item)
		for _, line := range splitTableCellIntoLines(column.Cell(p.formatter, item)) {
			if p.headers {
				rows = append(rows, []string{name, line})
			} else {
				rows = append(rows, []string{line})
			}
			name = ""
		}
	}
	writeAligned(out, rows, make([]int, 2))
}

func withoutUnusedColumns[T any](columns []Column[T], f formatter, items ...T) []Column[T] {
	return slices.DeleteFunc(slices.Clone(columns), func(c Column[T]) bool {
		return c.omitIfEmpty && !slices.ContainsFunc(items, func(item T) bool { return c.Cell(f, item) != "" })
	})
}

func (v view[T]) visibleColumns(wide bool) []Column[T] {
	var columns []Column[T]
	for _, column := range v.columns {
		if wide || !column.Wide {
			columns = append(columns, column)
		}
	}
	return columns
}

// splitTableCellIntoLines splits a cell into sanitized lines, so that its value cannot break the
// table. An empty cell becomes "-".
func splitTableCellIntoLines(cell string) []string {
	if cell == "" {
		return []string{"-"}
	}
	lines := strings.Split(cell, "\n")
	for i := range lines {
		lines[i] = sanitizeLine(lines[i])
	}
	return lines
}

// writeAligned writes rows, padding every column but the last to a common width. widths holds the
// minimum widths and is modified.
func writeAligned(out *bytes.Buffer, rows [][]string, widths []int) {
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	for _, row := range rows {
		for i, cell := range row {
			out.WriteString(cell)
			if i < len(row)-1 {
				out.WriteString(strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)+2))
			}
		}
		out.WriteByte('\n')
	}
}

// encodeJSON returns the result as indented proto JSON.
func encodeJSON(res result) ([]byte, error) {
	var raw bytes.Buffer
	if res.isList {
		raw.WriteByte('[')
	}
	for i, message := range res.messages {
		if i > 0 {
			raw.WriteByte(',')
		}
		encoded, err := marshalCompactJSON(message)
		if err != nil {
			return nil, err
		}
		raw.Write(encoded)
	}
	if res.isList {
		raw.WriteByte(']')
	}
	var out bytes.Buffer
	if err := json.Indent(&out, raw.Bytes(), "", "  "); err != nil {
		return nil, err
	}
	out.WriteByte('\n')
	return out.Bytes(), nil
}

// marshalCompactJSON returns a message as single-line proto JSON. It includes zero-valued fields,
// so scripts need no special cases. It removes the whitespace that protojson deliberately varies
// between builds.
func marshalCompactJSON(message proto.Message) ([]byte, error) {
	encoded, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(message)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	if err := json.Compact(&out, encoded); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// toYAML converts JSON to YAML, preserving key names and order.
func toYAML(encoded []byte) ([]byte, error) {
	var document yaml.Node
	if err := yaml.Unmarshal(encoded, &document); err != nil {
		return nil, err
	}
	clearYAMLStyle(&document)
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := encoder.Encode(&document); err != nil {
		return nil, err
	}
	return out.Bytes(), encoder.Close()
}

// clearYAMLStyle removes JSON's braces and quotes from a node tree. The encoder adds quotes where
// needed.
func clearYAMLStyle(node *yaml.Node) {
	if len(node.Content) > 0 || node.Kind == yaml.ScalarNode {
		node.Style = 0
	}
	for _, child := range node.Content {
		clearYAMLStyle(child)
	}
}
