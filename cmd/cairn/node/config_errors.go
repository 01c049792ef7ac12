package node

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/invisible"
)

// keyError is an error about one configuration key. Its line is 0 until addLineNumber sets it.
type keyError struct {
	key  string // key path, such as "gateway.wait", or "pool[1].path" for the second pool
	line int
	err  error
}

func (m *keyError) Error() string {
	if m.line == 0 {
		return m.err.Error()
	}
	return fmt.Sprintf("line %d: %v", m.line, m.err)
}

func (m *keyError) Unwrap() error { return m.err }

// wrapWithConfigKey attaches a configuration key to err, unless err is nil or already has a key.
func wrapWithConfigKey(key string, err error) error {
	if _, known := errors.AsType[*keyError](err); known || err == nil {
		return err
	}
	return &keyError{key: key, err: err}
}

// describeExpectedValueWithExample describes the value that a key accepts and adds an example.
func describeExpectedValueWithExample(path []string) string {
	want := describeExpectedValue(path)
	if k := findKeyDoc(path); k != nil && k.exampleValue() != "" && k.format != "" && !isEnumFormat(want) {
		want += ", such as " + k.exampleValue()
	}
	return want
}

// isEnumFormat reports whether the description of a configuration key's value is a list of allowed
// strings.
func isEnumFormat(form string) bool { return strings.HasPrefix(form, `"`) }

// findKeyDoc returns the documentation of a configuration key. It returns nil for a section, and
// for a key in a section with a user-defined name, such as [backup.NAME].
func findKeyDoc(path []string) *key {
	for _, s := range documentedSections() {
		for _, k := range s.keys {
			if s.dottedKeyName(k) == strings.Join(path, ".") {
				return &k
			}
		}
	}
	return nil
}

// describeExpectedValue describes the value that a key accepts.
func describeExpectedValue(path []string) string {
	if k := findKeyDoc(path); k != nil && k.format != "" {
		return k.format
	}
	if slices.Equal(path, []string{"pool"}) {
		return "a section [[pool]] for each pool"
	}
	kind := reflect.TypeFor[Config]()
	for _, part := range path {
		for kind.Kind() == reflect.Pointer || kind.Kind() == reflect.Slice {
			kind = kind.Elem()
		}
		if kind.Kind() == reflect.Map {
			kind = kind.Elem()
			continue
		}
		field, ok := fieldByTOMLKey(kind, part)
		if !ok {
			return "another value"
		}
		kind = field.Type
	}
	switch kind.Kind() {
	case reflect.String:
		return "text in quotes"
	case reflect.Bool:
		return "true or false, without quotes"
	case reflect.Slice:
		return "a list in brackets"
	case reflect.Struct, reflect.Pointer, reflect.Map:
		return fmt.Sprintf("a section [%s]", strings.Join(path, "."))
	}
	return "a whole number without quotes"
}

func fieldByTOMLKey(kind reflect.Type, key string) (reflect.StructField, bool) {
	if kind.Kind() != reflect.Struct {
		return reflect.StructField{}, false
	}
	return kind.FieldByNameFunc(func(name string) bool {
		field, _ := kind.FieldByName(name)
		return field.Tag.Get("toml") == key
	})
}

// convertTOMLErrors converts an error of the TOML decoder to errors with line numbers.
func convertTOMLErrors(err error) (problems []error) {
	if err == nil {
		return nil
	}
	var unknown *toml.StrictMissingError
	if !errors.As(err, &unknown) {
		return []error{convertTOMLDecodeError(err)}
	}
	for _, one := range unknown.Errors {
		row, _ := one.Position()
		key := strings.Join(one.Key(), ".")
		problems = append(problems, &keyError{key: key, line: row, err: fmt.Errorf("unknown key %q; remove it or correct its spelling: %w", key, cairn.ErrInvalid)})
	}
	return problems
}

// findInvisibleCause returns an error if an invisible character breaks the syntax of text.
func findInvisibleCause(text []byte) error {
	line, cause := invisible.FindCause(text, func(text []byte) error { return toml.Unmarshal(text, &Config{}) })
	if cause == nil {
		return nil
	}
	return &keyError{line: line, err: cause}
}

func convertTOMLDecodeError(err error) error {
	text := collapseWhitespace(strings.TrimPrefix(err.Error(), "toml: "))
	var decode *toml.DecodeError
	if !errors.As(err, &decode) {
		return fmt.Errorf("%s: %w", text, cairn.ErrInvalid)
	}
	row, column := decode.Position()
	key := decode.Key()
	// "cannot decode" or "cannot store": the syntax is valid, but the type is wrong.
	if len(key) > 0 && strings.HasPrefix(text, "cannot ") {
		return &keyError{line: row, err: fmt.Errorf("%s: want %s: %w", collapseWhitespace(strings.Join(key, ".")), describeExpectedValueWithExample(key), cairn.ErrInvalid)}
	}
	if strings.HasPrefix(text, "invalid UTF-8") {
		text += "; save the file in UTF-8"
	}
	return &keyError{line: row, err: fmt.Errorf("column %d: %s: %w", column, text, cairn.ErrInvalid)}
}

func collapseWhitespace(text string) string { return strings.Join(strings.Fields(text), " ") }

// addLineNumber adds the line number to a keyError. For a missing key it uses the line of the key's
// section, if there is one.
func addLineNumber(data []byte, err error) error {
	m, ok := errors.AsType[*keyError](err)
	if !ok || m.line > 0 {
		return err
	}
	lines := indexKeyLines(data)
	for key := m.key; key != ""; {
		if line, ok := lines[key]; ok {
			return &keyError{key: m.key, line: line, err: m.err}
		}
		key = key[:max(0, strings.LastIndexAny(key, ".["))]
	}
	return err
}

// indexKeyLines maps every key and section to its line number. data has already been decoded, so it
// has no syntax errors.
func indexKeyLines(data []byte) map[string]int {
	lines, lists := make(map[string]int), make(map[string]int)
	var p unstable.Parser
	p.Reset(data)
	section := ""
	for p.NextExpression() {
		expression := p.Expression()
		if kind := expression.Kind; kind != unstable.Table && kind != unstable.ArrayTable && kind != unstable.KeyValue {
			continue
		}
		key, line := "", 0
		if expression.Kind == unstable.KeyValue {
			key = section
		}
		for part := expression.Key(); part.Next(); {
			if n, ok := lists[key]; ok && expression.Kind != unstable.KeyValue {
				// In TOML, a subsection such as [pool.zfs] belongs to the latest [[pool]].
				key = fmt.Sprintf("%s[%d]", key, n-1)
			}
			key = strings.TrimPrefix(key+"."+string(part.Node().Data), ".")
			line = p.Shape(part.Node().Raw).Start.Line
		}
		if expression.Kind == unstable.ArrayTable {
			lists[key]++
			key = fmt.Sprintf("%s[%d]", key, lists[key]-1)
		}
		if expression.Kind != unstable.KeyValue {
			section = key
		}
		lines[key] = line
	}
	return lines
}
