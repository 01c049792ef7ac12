package fsm

import (
	"fmt"
	"reflect"
	"strconv"
	"sync"
)

// layout is how a type is written. A struct is an array of its fields, those of embedded structs in their place. Fields that came after
// the first release carry the command version that brought them, in a tag such as `since:"3"`, and stand behind all others.
// Such fields are left out from the last one that is not zero on. So a value that uses none of them has the bytes
// that the first release wrote, and what that release wrote is read with zeros in them.
type layout struct {
	kind     valueKind
	element  *layout // of a slice or pointer
	fields   []layoutField
	released int  // so many fields are always written
	grows    bool // some field has a tag, here or further down
}

// valueKind lists what commands and rows can be made of.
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
	since  uint32 // 0: since the first release
}

// layouts remembers each layout by its type. They follow from the types alone.
var layouts sync.Map

func layoutOf(typ reflect.Type) *layout {
	if known, ok := layouts.Load(typ); ok {
		return known.(*layout)
	}
	l := &layout{kind: kindOf(typ)}
	switch l.kind {
	case kindStruct:
		l.add(typ, nil)
	case kindPointer, kindSlice:
		l.element = layoutOf(typ.Elem())
		l.grows = l.element.grows
	}
	for i, f := range l.fields {
		if f.since == 0 && l.released < i {
			panic(fmt.Sprintf("fsm: %s: field %d is of the first release and stands behind a newer one", typ, i))
		}
		if f.since == 0 {
			l.released++
		}
	}
	layouts.Store(typ, l)
	return l
}

func (l *layout) add(typ reflect.Type, path []int) {
	for i := range typ.NumField() {
		f := typ.Field(i)
		index := append(path[:len(path):len(path)], i)
		if f.Anonymous && f.Type.Kind() == reflect.Struct {
			l.add(f.Type, index)
			continue
		}
		since := uint64(0)
		if tag, ok := f.Tag.Lookup("since"); ok {
			var err error
			if since, err = strconv.ParseUint(tag, 10, 32); err != nil || since < 2 {
				panic(fmt.Sprintf("fsm: %s.%s: the tag since is to be a command version after the first one", typ, f.Name))
			}
		}
		l.fields = append(l.fields, layoutField{layoutOf(f.Type), index, uint32(since)})
		l.grows = l.grows || since > 0 || layoutOf(f.Type).grows
	}
}

// length is how many fields of v are written.
func (l *layout) length(v reflect.Value) int {
	n := len(l.fields)
	for n > l.released && v.FieldByIndex(l.fields[n-1].index).IsZero() {
		n--
	}
	return n
}

// version returns the command version that brought the newest field which is set in v.
func (l *layout) version(v reflect.Value) (newest uint32) {
	switch {
	case !l.grows:
	case l.kind == kindStruct:
		for _, f := range l.fields {
			value := v.FieldByIndex(f.index)
			if f.since > newest && !value.IsZero() {
				newest = f.since
			}
			newest = max(newest, f.layout.version(value))
		}
	case l.kind == kindSlice:
		for i := range v.Len() {
			newest = max(newest, l.element.version(v.Index(i)))
		}
	case !v.IsNil():
		return l.element.version(v.Elem())
	}
	return newest
}
