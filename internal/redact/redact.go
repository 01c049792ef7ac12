// Package redact removes secrets from protobuf messages. A field is a secret if its definition has
// the standard option debug_redact, which the protobuf runtime of Go itself ignores.
package redact

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Message returns a copy of m without secrets at any depth, and the non-empty secrets that it has
// removed. It also removes unknown fields, because a newer release may define them as secrets.
func Message(m proto.Message) (redacted proto.Message, secrets []string) {
	redacted = proto.Clone(m)
	if message := redacted.ProtoReflect(); message.IsValid() {
		secrets = clearSecrets(message)
	}
	return redacted, secrets
}

func clearSecrets(m protoreflect.Message) (secrets []string) {
	m.SetUnknown(nil)
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		isMarked := isSecret(field)
		for _, element := range elementsOf(field, value) {
			switch e := element.Interface().(type) {
			case protoreflect.Message:
				secrets = append(secrets, clearSecrets(e)...)
			case string:
				if isMarked && e != "" {
					secrets = append(secrets, e)
				}
			case []byte:
				if isMarked && len(e) > 0 {
					secrets = append(secrets, string(e))
				}
			}
		}
		if isMarked {
			m.Clear(field)
		}
		return true
	})
	return secrets
}

func isSecret(field protoreflect.FieldDescriptor) bool {
	options, _ := field.Options().(*descriptorpb.FieldOptions)
	return options.GetDebugRedact()
}

// elementsOf returns the values of a list or map, or else the single value.
func elementsOf(field protoreflect.FieldDescriptor, value protoreflect.Value) (elements []protoreflect.Value) {
	switch {
	case field.IsList():
		for i := range value.List().Len() {
			elements = append(elements, value.List().Get(i))
		}
	case field.IsMap():
		value.Map().Range(func(_ protoreflect.MapKey, element protoreflect.Value) bool {
			elements = append(elements, element)
			return true
		})
	default:
		elements = append(elements, value)
	}
	return elements
}
