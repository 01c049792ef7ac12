package rest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Nullable is a string that is encoded as null if it is empty.
type Nullable string

// Time is a timestamp in OpenStack's form: UTC without a zone. It is encoded as null if it is
// empty.
type Time string

const timeLayout = "2006-01-02T15:04:05.000000"

// TimeOf converts a timestamp of Cairn's API. It returns "" if there is none.
func TimeOf(rfc3339 string) Time {
	t, err := time.Parse(time.RFC3339Nano, rfc3339)
	if err != nil {
		return ""
	}
	return NewTime(t)
}

// NewTime formats a time.
func NewTime(t time.Time) Time { return Time(t.UTC().Format(timeLayout)) }

// field is a field of a view.
type field struct {
	name      string
	index     []int
	omitEmpty bool
}

// visibleFields returns the fields of a view that the request's caller and microversion get. It
// includes the fields of embedded structs.
func (r *Request) visibleFields(t reflect.Type) []field {
	if fields, ok := r.fields[t]; ok {
		return fields
	}
	var fields []field
	for _, f := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		since, _ := strconv.Atoi(f.Tag.Get("since")) // An absent tag is 0.
		before, _ := strconv.Atoi(f.Tag.Get("before"))
		if name == "" || name == "-" || r.Version < Version(since) || before != 0 && r.Version >= Version(before) || f.Tag.Get("admin") != "" && !r.Caller.Admin {
			continue
		}
		fields = append(fields, field{name: name, index: f.Index, omitEmpty: options == "omitempty"})
	}
	if r.fields == nil {
		r.fields = map[reflect.Type][]field{}
	}
	r.fields[t] = fields
	return fields
}

// Marshal encodes a view as JSON. Unlike encoding/json, it writes nil slices and maps as empty
// ones, skips fields without a json tag, and applies these tags:
//
//	since:"16"    the field exists from this microversion on
//	before:"9"    the field exists only before this microversion
//	admin:"true"  only administrators get the field
func (r *Request) Marshal(view any) ([]byte, error) { return r.appendValue(nil, reflect.ValueOf(view)) }

func (r *Request) appendValue(b []byte, v reflect.Value) (_ []byte, err error) {
	switch v.Kind() {
	case reflect.Invalid:
		return append(b, "null"...), nil
	case reflect.Pointer, reflect.Interface:
		return r.appendValue(b, v.Elem())
	case reflect.String:
		if v.Len() == 0 && (v.Type() == reflect.TypeFor[Nullable]() || v.Type() == reflect.TypeFor[Time]()) {
			return append(b, "null"...), nil
		}
		return appendString(b, v.String()), nil
	case reflect.Bool:
		return strconv.AppendBool(b, v.Bool()), nil
	case reflect.Int, reflect.Int32, reflect.Int64:
		return strconv.AppendInt(b, v.Int(), 10), nil
	case reflect.Slice:
		if raw, ok := reflect.TypeAssert[json.RawMessage](v); ok && len(raw) > 0 {
			return append(b, raw...), nil
		}
		b = append(b, '[')
		for i := 0; i < v.Len() && err == nil; i++ {
			b, err = r.appendValue(appendComma(b), v.Index(i))
		}
		return append(b, ']'), err
	case reflect.Map:
		return r.appendMap(b, v)
	case reflect.Struct:
		b = append(b, '{')
		for _, f := range r.visibleFields(v.Type()) {
			if value := v.FieldByIndex(f.index); err == nil && !(f.omitEmpty && value.IsZero()) {
				b, err = r.appendMember(b, f.name, value)
			}
		}
		return append(b, '}'), err
	}
	text, err := json.Marshal(v.Interface())
	if err != nil {
		return b, fmt.Errorf("response: %w", err)
	}
	return append(b, text...), nil
}

func (r *Request) appendMap(b []byte, v reflect.Value) (_ []byte, err error) {
	keys := v.MapKeys()
	slices.SortFunc(keys, func(x, y reflect.Value) int { return strings.Compare(x.String(), y.String()) })
	b = append(b, '{')
	for i := 0; i < len(keys) && err == nil; i++ {
		b, err = r.appendMember(b, keys[i].String(), v.MapIndex(keys[i]))
	}
	return append(b, '}'), err
}

func (r *Request) appendMember(b []byte, name string, v reflect.Value) ([]byte, error) {
	return r.appendValue(append(appendString(appendComma(b), name), ':'), v)
}

// appendComma separates an element from the previous one, unless it is the first.
func appendComma(b []byte) []byte {
	if last := b[len(b)-1]; last == '[' || last == '{' {
		return b
	}
	return append(b, ',')
}

func appendString(b []byte, s string) []byte {
	for i := range len(s) {
		if c := s[i]; c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&' {
			text, _ := json.Marshal(s) // A string always encodes.
			return append(b, text...)
		}
	}
	return append(append(append(b, '"'), s...), '"')
}
