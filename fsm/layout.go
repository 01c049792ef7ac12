package fsm

import (
	"fmt"
	"reflect"
	"strconv"
	"sync"
)

// layout describes how a type is encoded. A struct is an array of its fields, with embedded structs
// flattened. Fields added after the first release follow all others and have a tag such as
// `since:"3"` with the command version that introduced them. Trailing tagged fields are omitted if
// they are zero. A value that uses none of them therefore has the same bytes as in the first
// release, and data of that release decodes with zeros in those fields.
type layout struct {
	kind               valueKind
	element            *layout // element layout of a slice or pointer
	fields             []layoutField
	released           int  // number of first-release fields, which are always encoded
	hasVersionedFields bool // this type or a nested one has a field with a since tag
}

// valueKind enumerates the kinds of values that commands and rows can contain.
type valueKind uint8

const (
	kindString valueKind = iota
	kindBool
	kindInt
	kindUint
	kindStruct
	kindPointer
	kindBytes
	kindMap
	kindSlice
)

func kindOf(typ reflect.Type) valueKind {
	switch zero := reflect.Zero(typ); {
	case typ.Kind() == reflect.String:
		return kindString
	case typ.Kind() == reflect.Bool:
		return kindBool
	case zero.CanInt():
		return kindInt
	case zero.CanUint():
		return kindUint
	case typ.Kind() == reflect.Struct:
		return kindStruct
	case typ.Kind() == reflect.Pointer:
		return kindPointer
	case typ == reflect.TypeFor[[]byte]():
		return kindBytes
	case typ == reflect.TypeFor[map[string]string]():
		return kindMap
	case typ.Kind() == reflect.Slice:
		return kindSlice
	}
	panic(fmt.Sprintf("fsm: %s cannot be encoded", typ))
}

type layoutField struct {
	layout *layout
	index  []int
	since  uint32 // command version that introduced the field; 0 for the first release
}

// layouts caches the layout of each reflect.Type.
var layouts sync.Map

func layoutOf(typ reflect.Type) *layout {
	if known, ok := layouts.Load(typ); ok {
		return known.(*layout)
	}
	l := &layout{kind: kindOf(typ)}
	switch l.kind {
	case kindStruct:
		l.addFields(typ, nil)
	case kindPointer, kindSlice:
		l.element = layoutOf(typ.Elem())
		l.hasVersionedFields = l.element.hasVersionedFields
	}
	for i, f := range l.fields {
		if f.since == 0 && l.released < i {
			panic(fmt.Sprintf("fsm: %s: field %d has no since tag but follows a field that has one", typ, i))
		}
		if f.since == 0 {
			l.released++
		}
	}
	layouts.Store(typ, l)
	return l
}

func (l *layout) addFields(typ reflect.Type, path []int) {
	for i := range typ.NumField() {
		f := typ.Field(i)
		index := append(path[:len(path):len(path)], i)
		if f.Anonymous && f.Type.Kind() == reflect.Struct {
			l.addFields(f.Type, index)
			continue
		}
		since := uint64(0)
		if tag, ok := f.Tag.Lookup("since"); ok {
			var err error
			if since, err = strconv.ParseUint(tag, 10, 32); err != nil || since < 2 {
				panic(fmt.Sprintf("fsm: %s.%s: the since tag must be a command version greater than 1", typ, f.Name))
			}
		}
		l.fields = append(l.fields, layoutField{layoutOf(f.Type), index, uint32(since)})
		l.hasVersionedFields = l.hasVersionedFields || since > 0 || layoutOf(f.Type).hasVersionedFields
	}
}

// numEncodedFields returns the number of fields of the struct v that are encoded.
func (l *layout) numEncodedFields(v reflect.Value) int {
	n := len(l.fields)
	for n > l.released && v.FieldByIndex(l.fields[n-1].index).IsZero() {
		n--
	}
	return n
}

// requiredVersion returns the command version that introduced the newest nonzero field in v.
func (l *layout) requiredVersion(v reflect.Value) (newest uint32) {
	switch {
	case !l.hasVersionedFields:
	case l.kind == kindStruct:
		for _, f := range l.fields {
			value := v.FieldByIndex(f.index)
			if f.since > newest && !value.IsZero() {
				newest = f.since
			}
			newest = max(newest, f.layout.requiredVersion(value))
		}
	case l.kind == kindSlice:
		for i := range v.Len() {
			newest = max(newest, l.element.requiredVersion(v.Index(i)))
		}
	case !v.IsNil():
		return l.element.requiredVersion(v.Elem())
	}
	return newest
}
