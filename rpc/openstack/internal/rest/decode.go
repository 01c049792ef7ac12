package rest

import (
	"encoding/json"
	"errors"
	"reflect"
	"strconv"
	"strings"
)

// Decode parses the whole request body.
func (r *Request) Decode(into any) error { return unmarshal("body", r.body, into) }

// DecodeKey parses the value of a required key of the body, such as "share" in {"share": {...}}.
// For an action, the key is r.Action. A null value leaves "into" unchanged.
func (r *Request) DecodeKey(key string, into any) error {
	var body map[string]json.RawMessage
	if err := r.Decode(&body); err != nil {
		return err
	}
	value, ok := body[key]
	if !ok {
		return BadRequest("body: want an object with the key %q", key)
	}
	return unmarshal(key, value, into)
}

func unmarshal(what string, data []byte, into any) error {
	err := json.Unmarshal(data, into)
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		// Use only the last part of the path, because the others may name embedded Go types.
		field := e.Field[strings.LastIndex(e.Field, ".")+1:]
		return BadRequest("%s: want %s, not this %.60s", strings.TrimSuffix(what+"."+field, "."), describeType(e.Type), e.Value)
	}
	if err != nil {
		return BadRequest("%s: is not valid JSON: %v", what, err)
	}
	return nil
}

func describeType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "a list"
	case reflect.Map, reflect.Struct:
		return "an object"
	}
	return "a whole number"
}

// scalarText returns the content of a JSON string, or the text of a number or boolean.
func scalarText(data []byte) (text string, ok bool) {
	if data[0] == '"' {
		return text, json.Unmarshal(data, &text) == nil
	}
	return string(data), data[0] != '{' && data[0] != '['
}

func typeError[T any]() error {
	return &json.UnmarshalTypeError{Value: "value", Type: reflect.TypeFor[T]()}
}

// Int is a whole number that clients may also send as a string.
type Int int64

// UnmarshalJSON implements json.Unmarshaler.
func (n *Int) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}
	text, _ := scalarText(data)
	value, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(text), ".0"), 10, 64)
	if err != nil {
		return typeError[Int]()
	}
	*n = Int(value)
	return nil
}

// Bool is a boolean that clients may also send as a string or number. See ParseBool.
type Bool bool

// UnmarshalJSON implements json.Unmarshaler.
func (b *Bool) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}
	text, _ := scalarText(data)
	value, ok := ParseBool(text)
	if !ok {
		return typeError[Bool]()
	}
	*b = Bool(value)
	return nil
}

// ParseBool accepts the spellings of true and false that OpenStack does.
func ParseBool(text string) (value, ok bool) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "1", "t", "true", "on", "y", "yes":
		return true, true
	case "0", "f", "false", "off", "n", "no":
		return false, true
	}
	return false, false
}

func isTrue(text string) bool {
	value, _ := ParseBool(text)
	return value
}

// Text is a string that clients may also send as a number or boolean. Booleans become "True" and
// "False", as in Python.
type Text string

// UnmarshalJSON implements json.Unmarshaler.
func (t *Text) UnmarshalJSON(data []byte) error {
	text, ok := scalarText(data)
	switch literal := string(data); {
	case !ok || literal == "null":
		return typeError[Text]()
	case literal == "true" || literal == "false":
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	*t = Text(text)
	return nil
}

// Optional distinguishes an absent key from one that is null, for updates.
type Optional[T any] struct {
	Value     T // zero if the key is absent or null
	Set, Null bool
}

// UnmarshalJSON implements json.Unmarshaler.
func (o *Optional[T]) UnmarshalJSON(data []byte) error {
	if o.Set, o.Null = true, string(data) == "null"; o.Null {
		return nil
	}
	return json.Unmarshal(data, &o.Value)
}

// Pointer returns nil if the key is absent, and otherwise the value.
func (o Optional[T]) Pointer() *T {
	if !o.Set {
		return nil
	}
	return &o.Value
}
