package jsonapi

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn/rpc/pb"
)

type object = map[string]any

// OpenAPI returns an OpenAPI 3.1 document of the API, as JSON. It is generated from the proto
// descriptors and comments of this program, so it cannot be out of date.
func OpenAPI() ([]byte, error) {
	g := generator{comments: map[protoreflect.FullName]string{}, schemas: errorSchemas()}
	if err := g.readComments(); err != nil {
		return nil, fmt.Errorf("OpenAPI document: %w", err)
	}
	paths, tags := object{}, []object{}
	for _, method := range apiMethods() {
		paths[methodPath(method)] = object{"post": g.describeOperation(method)}
		if service := method.Parent(); len(tags) == 0 || tags[len(tags)-1]["name"] != service.Name() {
			tags = append(tags, object{"name": service.Name(), "description": g.comments[service.FullName()]})
		}
	}
	return json.MarshalIndent(object{
		"openapi":  "3.1.0",
		"info":     object{"title": "Cairn", "version": "v1"},
		"tags":     tags,
		"paths":    paths,
		"security": []object{{"token": []string{}}, {"certificate": []string{}}},
		"components": object{
			"schemas":         g.schemas,
			"securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}, "certificate": object{"type": "mutualTLS"}},
			"parameters": object{
				keyHeader:     headerParameter(keyHeader, "A request that is repeated with the same key has no second effect. Up to 128 characters."),
				timeoutHeader: headerParameter(timeoutHeader, "Deadline of the call, such as 90s or 2h. The default is 30s, and none for streams."),
			},
		},
	}, "", " ")
}

func headerParameter(name, description string) object {
	return object{"name": name, "in": "header", "description": description, "schema": object{"type": "string"}}
}

func componentRef(kind, name string) object {
	return object{"$ref": "#/components/" + kind + "/" + name}
}

func jsonContent(schema object) object { return object{"application/json": object{"schema": schema}} }

// errorSchemas returns hand-written schemas for google.rpc.Status, whose details have the type
// google.protobuf.Any.
func errorSchemas() object {
	text := object{"type": "string"}
	return object{
		"google.rpc.Status": object{"type": "object", "properties": object{
			"code":    object{"type": "integer", "format": "int32", "description": "gRPC status code."},
			"message": text,
			"details": object{"type": "array", "items": componentRef("schemas", "google.rpc.ErrorInfo")},
		}},
		"google.rpc.ErrorInfo": object{"type": "object", "properties": object{
			"@type": text, "reason": text, "domain": text, "metadata": object{"type": "object", "additionalProperties": text},
		}},
	}
}

type generator struct {
	comments map[protoreflect.FullName]string
	schemas  object
}

func (g generator) describeOperation(m protoreflect.MethodDescriptor) object {
	parameters := []object{componentRef("parameters", timeoutHeader)}
	if m.Input().Fields().ByName("mutation") != nil {
		parameters = append(parameters, componentRef("parameters", keyHeader))
	}
	failure := componentRef("schemas", "google.rpc.Status")
	request := object{"content": jsonContent(g.messageSchema(m.Input()))}
	success := object{"description": "Success.", "content": jsonContent(g.messageSchema(m.Output()))}
	if m.IsStreamingServer() {
		line := object{"type": "object", "properties": object{"result": g.messageSchema(m.Output()), "error": failure}}
		success, failure = object{"description": "A stream: one object per line. An error is the last one.", "content": jsonContent(line)}, object{
			"anyOf": []object{failure, line},
		}
	}
	return object{
		"operationId": m.Parent().Name() + "_" + m.Name(), "tags": []protoreflect.Name{m.Parent().Name()}, "description": g.comments[m.FullName()],
		"parameters": parameters, "requestBody": request,
		"responses": object{"200": success, "default": object{"description": "Failure.", "content": jsonContent(failure)}},
	}
}

// messageSchema registers the schema of a message, and returns a reference to it.
func (g generator) messageSchema(m protoreflect.MessageDescriptor) object {
	name := strings.TrimPrefix(string(m.FullName()), "cairn.v1.")
	if g.schemas[name] == nil {
		properties := object{}
		g.schemas[name] = object{"type": "object", "description": g.comments[m.FullName()], "properties": properties}
		for i := range m.Fields().Len() {
			field := m.Fields().Get(i)
			properties[field.JSONName()] = g.fieldSchema(field)
		}
	}
	return componentRef("schemas", name)
}

func (g generator) fieldSchema(f protoreflect.FieldDescriptor) (schema object) {
	switch {
	case f.IsMap():
		schema = object{"type": "object", "additionalProperties": g.valueSchema(f.MapValue())}
	case f.IsList():
		schema = object{"type": "array", "items": g.valueSchema(f)}
	default:
		schema = g.valueSchema(f)
	}
	schema["description"] = g.comments[f.FullName()]
	return schema
}

// valueSchema returns the schema of one field value. It follows the proto3 JSON mapping, in which
// 64-bit integers are strings.
func (g generator) valueSchema(f protoreflect.FieldDescriptor) object {
	switch kind := f.Kind(); kind {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return g.messageSchema(f.Message())
	case protoreflect.BoolKind:
		return object{"type": "boolean"}
	case protoreflect.StringKind, protoreflect.EnumKind:
		return object{"type": "string"}
	case protoreflect.BytesKind:
		return object{"type": "string", "format": "byte"}
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		return object{"type": "number", "format": kind.String()}
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return object{"type": "integer", "format": "int32"}
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return object{"type": "integer", "format": "int64"}
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return object{"type": "string", "format": "uint64"}
	default:
		return object{"type": "string", "format": "int64"}
	}
}

// readComments collects the comment before each service, method, message and field. It scans line
// by line, which relies on the layout that buf format produces.
func (g generator) readComments() error {
	const dir = "cairn/v1"
	files, err := pb.Sources.ReadDir(dir)
	if err != nil {
		return err
	}
	topLevel := regexp.MustCompile(`^(?:service|message) (\w+)`)
	member := regexp.MustCompile(`^\s+(?:rpc (\w+)\(|[^=]* (\w+) = \d)`)
	for _, file := range files {
		text, err := pb.Sources.ReadFile(dir + "/" + file.Name())
		if err != nil {
			return err
		}
		var parent protoreflect.FullName
		var comment []string
		for line := range strings.Lines(string(text)) {
			if words, isComment := strings.CutPrefix(strings.TrimSpace(line), "//"); isComment {
				comment = append(comment, strings.TrimSpace(words))
				continue
			}
			if match := topLevel.FindStringSubmatch(line); match != nil {
				parent = protoreflect.FullName("cairn.v1." + match[1])
				g.comments[parent] = strings.Join(comment, " ")
			} else if match := member.FindStringSubmatch(line); match != nil {
				g.comments[parent.Append(protoreflect.Name(match[1]+match[2]))] = strings.Join(comment, " ")
			}
			comment = nil
		}
	}
	return nil
}
