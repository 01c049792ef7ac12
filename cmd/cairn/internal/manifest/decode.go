package manifest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"sort"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/invisible"
)

const (
	// MaxFileSize is the limit of one file, in bytes.
	MaxFileSize = 16 << 20
	// maxValues limits the number of YAML values in all files together. A value counts each time an
	// alias repeats it.
	maxValues = 2_000_000
	// maxMergeDepth limits the nesting of merge keys, which also stops cycles.
	maxMergeDepth = 8
)

// File is the content of an input file.
type File struct {
	Name string
	Data []byte
}

// parseDocuments returns the root node of each non-empty YAML document in the file.
func (f File) parseDocuments() ([]*yaml.Node, error) {
	if len(f.Data) > MaxFileSize {
		return nil, fmt.Errorf("%s: is larger than %s; split it into several files: %w", f.Name, cairn.FormatSize(MaxFileSize), cairn.ErrInvalid)
	}
	text, err := toUTF8(f.Data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", f.Name, err, cairn.ErrInvalid)
	}
	if countLinesWithPrefix(text, exportHeader) > countLinesWithPrefix(text, exportFooter) {
		return nil, Position{f.Name, bytes.Count(bytes.TrimSpace(text), []byte("\n")) + 1}.invalidf(
			"the export is truncated: its last line, %q, is missing; export again, or remove its first line if the file is complete", exportFooter)
	}
	roots, err := parseYAML(text)
	if err != nil {
		return nil, locateSyntaxError(f.Name, text, err)
	}
	if len(roots) == 0 {
		return nil, fmt.Errorf("%s: is empty; want a file as cairn export writes it: %w", f.Name, cairn.ErrInvalid)
	}
	return roots, nil
}

// blameInvisibleCharacter replaces err if an invisible character has caused it. YAML reads a
// no-break space as part of a word, so err would be about an unknown key or another line.
func (f File) blameInvisibleCharacter(scope Scope, err error) error {
	text, decodeErr := toUTF8(f.Data)
	if decodeErr != nil || len(f.Data) > MaxFileSize {
		return err
	}
	line, cause := invisible.FindCause(text, func(text []byte) error {
		roots, err := parseYAML(text)
		p := &parser{scope: scope, declared: map[string]Position{}}
		for _, root := range roots {
			p.parseDocument(root)
		}
		return errors.Join(err, p.err)
	})
	if cause == nil {
		return err
	}
	return Position{f.Name, line}.Wrap(cause)
}

func countLinesWithPrefix(text []byte, prefix string) (n int) {
	for line := range bytes.Lines(text) {
		if bytes.HasPrefix(line, []byte(prefix)) {
			n++
		}
	}
	return n
}

// toUTF8 decodes UTF-16, unifies line ends, and removes byte order marks, also those of
// concatenated files.
func toUTF8(data []byte) ([]byte, error) {
	var fallback transform.Transformer = transform.Nop
	switch {
	case len(data) < 2:
	case data[0] != 0 && data[1] == 0:
		fallback = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder()
	case data[0] == 0 && data[1] != 0:
		fallback = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder()
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(fallback), data)
	return []byte(strings.NewReplacer("\r\n\ufeff", "\n", "\n\ufeff", "\n", "\r\n", "\n", "\r", "\n").Replace(string(text))), err
}

func parseYAML(text []byte) ([]*yaml.Node, error) {
	var roots []*yaml.Node
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return roots, nil
		} else if err != nil {
			return nil, err
		}
		if root := document.Content[0]; root.Tag != "!!null" {
			roots = append(roots, root)
		}
	}
}

var yamlPrefix = regexp.MustCompile(`^yaml: (line \d+: )?`)

// locateSyntaxError adds a line number to err by searching for the shortest prefix of text that has
// the same error. The YAML library reports no line for some errors, and the start of the enclosing
// block for others.
func locateSyntaxError(name string, text []byte, err error) error {
	var ends []int
	end := 0
	for line := range bytes.Lines(text) {
		end += len(line)
		ends = append(ends, end)
	}
	line := sort.Search(len(ends)-1, func(i int) bool {
		_, partial := parseYAML(text[:ends[i]])
		return partial != nil && partial.Error() == err.Error()
	})
	problem, advice := yamlPrefix.ReplaceAllString(err.Error(), ""), "check the indentation (spaces, no tabs), and quote text that has special characters"
	if strings.Contains(problem, "UTF-8") || strings.Contains(problem, "control characters") {
		advice = "save the file as UTF-8 text"
	}
	return Position{name, line + 1}.invalidf("is not valid YAML: %s; %s", problem, advice)
}

// decoder reads YAML values as literal text, so that no, 1e3 and 007 are not converted to other
// types. It retains the first error; after that, all methods do nothing.
type decoder struct {
	file   string
	values int
	err    error
}

// field is a function that decodes the value of one key.
type field func(*yaml.Node)

func (d *decoder) positionOf(n *yaml.Node) Position { return Position{d.file, n.Line} }

func (d *decoder) failf(at Position, format string, args ...any) {
	if d.err == nil {
		d.err = at.invalidf(format, args...)
	}
}

// recordError records err with its position, unless err is nil or an error is already recorded.
func (d *decoder) recordError(at Position, err error) {
	if d.err == nil && err != nil {
		d.err = at.Wrap(err)
	}
}

// resolveAliasAndCheckKind follows an alias and returns the node. If the node is not of the given
// kind, it records an error and returns nil.
func (d *decoder) resolveAliasAndCheckKind(n *yaml.Node, kind yaml.Kind, want string) *yaml.Node {
	at := d.positionOf(n)
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	switch d.values++; {
	case d.err != nil:
	case d.values > maxValues:
		d.failf(at, "the input has more than %d values when its aliases are expanded; split it", maxValues)
	case n.Tag == "!!null" && n.Value == "":
		d.failf(at, "the value is missing; want %s", want)
	case n.Tag == "!!null":
		d.failf(at, "%s is not a value in YAML; want %s, or quote it", n.Value, want)
	case n.Style&yaml.TaggedStyle != 0 && n.Tag != "!!str":
		d.failf(at, "tag %.40s is not supported; quote text that begins with !", n.Tag)
	case n.Kind != kind:
		d.failf(at, "want %s", want)
	default:
		return n
	}
	return nil
}

func (d *decoder) decodeText(n *yaml.Node) string {
	if n = d.resolveAliasAndCheckKind(n, yaml.ScalarNode, "a single value"); n == nil {
		return ""
	}
	return n.Value
}

func (d *decoder) decodeList(n *yaml.Node, item field) {
	if n = d.resolveAliasAndCheckKind(n, yaml.SequenceNode, `a list of lines that begin with "- ", or [] for none`); n == nil {
		return
	}
	for _, one := range n.Content {
		if d.err == nil {
			item(one)
		}
	}
}

// pair is a key with its value.
type pair struct{ key, value *yaml.Node }

// mappingEntries returns the entries of a mapping, followed by those that a merge key adds.
func (d *decoder) mappingEntries(n *yaml.Node, depth int) []pair {
	if depth > maxMergeDepth {
		d.failf(d.positionOf(n), "merge keys are nested more than %d deep, or refer to each other", maxMergeDepth)
	}
	if n = d.resolveAliasAndCheckKind(n, yaml.MappingNode, "lines of KEY: VALUE, or {} for none"); n == nil {
		return nil
	}
	var all []pair
	var bases []*yaml.Node
	lines := map[string]int{}
	for entry := range slices.Chunk(n.Content, 2) {
		key, value := entry[0], entry[1]
		name := d.decodeText(key)
		if first, ok := lines[name]; ok {
			d.failf(d.positionOf(key), "key %.60q: is already in line %d; remove one, or separate documents with ---", name, first)
		}
		switch lines[name] = key.Line; {
		case key.Tag != "!!merge":
			all = append(all, pair{&yaml.Node{Value: name, Line: key.Line}, value})
		case value.Kind == yaml.SequenceNode:
			bases = value.Content
		default:
			bases = []*yaml.Node{value}
		}
	}
	for _, base := range bases {
		for _, p := range d.mappingEntries(base, depth+1) {
			if _, ok := lines[p.key.Value]; !ok {
				lines[p.key.Value], all = p.key.Line, append(all, p)
			}
		}
	}
	return all
}

// decodeObject decodes a mapping with a fixed set of keys. The what parameter names the mapping in
// errors.
func (d *decoder) decodeObject(n *yaml.Node, what string, fields map[string]field, required ...string) source {
	found := source{d.positionOf(n), map[string]Position{}}
	for _, p := range d.mappingEntries(n, 0) {
		read, ok := fields[p.key.Value]
		if !ok {
			d.failf(d.positionOf(p.key), "%s: unknown key %.60q; want one of %s", what, p.key.Value, strings.Join(slices.Sorted(maps.Keys(fields)), ", "))
			break
		}
		found.keys[p.key.Value] = d.positionOf(p.key)
		read(p.value)
	}
	for _, key := range required {
		if _, ok := found.keys[key]; !ok {
			d.failf(found.Position, "%s: %s is missing", what, key)
		}
	}
	return found
}

// nonEmptyTextDecoder returns a decoder for text that must not be empty. An empty value usually
// means that a template variable was not set.
func (d *decoder) nonEmptyTextDecoder(into *string) field {
	return func(n *yaml.Node) {
		if *into = d.decodeText(n); *into == "" {
			d.failf(d.positionOf(n), "the value is empty; write one, or remove the key")
		}
	}
}

// pathDecoder returns a decoder for a path, which may be relative to the YAML file.
func (d *decoder) pathDecoder(into *string) field {
	return func(n *yaml.Node) {
		if d.nonEmptyTextDecoder(into)(n); !filepath.IsAbs(*into) {
			*into = filepath.Join(filepath.Dir(d.file), *into)
		}
	}
}

func (d *decoder) resourceNameDecoder(what string, into *string) field {
	return func(n *yaml.Node) {
		*into = d.decodeText(n)
		d.recordError(d.positionOf(n), cairn.CheckName(what, *into))
	}
}

func (d *decoder) enumDecoder(into *string, legal ...string) field {
	return func(n *yaml.Node) {
		if *into = strings.ToLower(d.decodeText(n)); !slices.Contains(legal, *into) {
			d.failf(d.positionOf(n), "%.60q: want %s", *into, strings.Join(legal, " or "))
		}
	}
}

func (d *decoder) optionalTextDecoder(into **string) field {
	return func(n *yaml.Node) { *into = new(d.decodeText(n)) }
}

func (d *decoder) boolDecoder(into **bool) field {
	return func(n *yaml.Node) {
		switch text := d.decodeText(n); strings.ToLower(text) {
		case "true", "yes", "on":
			*into = new(true)
		case "false", "no", "off":
			*into = new(false)
		default:
			d.failf(d.positionOf(n), "%.60q: want true or false", text)
		}
	}
}

func (d *decoder) stringMapDecoder(into *map[string]string) field {
	return func(n *yaml.Node) {
		*into = map[string]string{}
		for _, p := range d.mappingEntries(n, 0) {
			(*into)[p.key.Value] = d.decodeText(p.value)
		}
	}
}

// decodeSize decodes a size. Like the command line, it rejects a small number without a unit.
func (d *decoder) decodeSize(n *yaml.Node) int64 {
	text := strings.TrimSpace(d.decodeText(n))
	size, err := cairn.ParseSize(text)
	d.recordError(d.positionOf(n), err)
	switch {
	case err != nil:
	case strings.HasPrefix(text, "+"):
		d.failf(d.positionOf(n), "size %q: want the complete size, such as 10GiB", text)
	case size < 1<<20 && strings.TrimRight(text, "0123456789.") != text:
		d.failf(d.positionOf(n), "size %q: has no unit; want one, such as 10GiB", text)
	}
	return size
}
