// Command fields prints the table ../fields.txt from the Go types of the Kubernetes API: which fields each type has,
// their numbers, types and merge rules, and what the types themselves declare of values that are taken. The format is
// described at the top of src/schema.rs. To regenerate:
//
//	make update-kubernetes STEPS=fields
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"sort"
	"strconv"
	"strings"
)

type pkg struct{ alias, module, dir, openapi, apiVersion string }

// The alias is how other packages' types are named in the table: `meta.ObjectMeta`.
var pkgs = []pkg{
	{"meta", "k8s.io/apimachinery", "pkg/apis/meta/v1", "io.k8s.apimachinery.pkg.apis.meta.v1", "meta.k8s.io/v1"},
	{"core", "k8s.io/api", "core/v1", "", "v1"},
	{"admissionregistration", "k8s.io/api", "admissionregistration/v1", "", "admissionregistration.k8s.io/v1"},
	{"apps", "k8s.io/api", "apps/v1", "", "apps/v1"},
	{"authentication", "k8s.io/api", "authentication/v1", "", "authentication.k8s.io/v1"},
	{"authorization", "k8s.io/api", "authorization/v1", "", "authorization.k8s.io/v1"},
	{"autoscaling", "k8s.io/api", "autoscaling/v1", "", "autoscaling/v1"},
	{"autoscalingv2", "k8s.io/api", "autoscaling/v2", "", "autoscaling/v2"},
	{"batch", "k8s.io/api", "batch/v1", "", "batch/v1"},
	{"certificates", "k8s.io/api", "certificates/v1", "", "certificates.k8s.io/v1"},
	{"coordination", "k8s.io/api", "coordination/v1", "", "coordination.k8s.io/v1"},
	{"discovery", "k8s.io/api", "discovery/v1", "", "discovery.k8s.io/v1"},
	{"events", "k8s.io/api", "events/v1", "", "events.k8s.io/v1"},
	{"flowcontrol", "k8s.io/api", "flowcontrol/v1", "", "flowcontrol.apiserver.k8s.io/v1"},
	{"networking", "k8s.io/api", "networking/v1", "", "networking.k8s.io/v1"},
	{"node", "k8s.io/api", "node/v1", "", "node.k8s.io/v1"},
	{"policy", "k8s.io/api", "policy/v1", "", "policy/v1"},
	{"rbac", "k8s.io/api", "rbac/v1", "", "rbac.authorization.k8s.io/v1"},
	{"resource", "k8s.io/api", "resource/v1", "", "resource.k8s.io/v1"},
	{"scheduling", "k8s.io/api", "scheduling/v1", "", "scheduling.k8s.io/v1"},
	{"schedulingv1alpha3", "k8s.io/api", "scheduling/v1alpha3", "", "scheduling.k8s.io/v1alpha3"},
	{"storage", "k8s.io/api", "storage/v1", "", "storage.k8s.io/v1"},
	{"storagemigration", "k8s.io/api", "storagemigration/v1", "", "storagemigration.k8s.io/v1"},
	{"apiextensions", "k8s.io/apiextensions-apiserver", "pkg/apis/apiextensions/v1",
		"io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1", "apiextensions.k8s.io/v1"},
	{"apiregistration", "k8s.io/kube-aggregator", "pkg/apis/apiregistration/v1",
		"io.k8s.kube-aggregator.pkg.apis.apiregistration.v1", "apiregistration.k8s.io/v1"},
}

// Types whose JSON form is not the plain reading of their fields.
var special = map[string]string{
	"meta.Time": "time", "meta.MicroTime": "microtime", "meta.Duration": "duration", "meta.FieldsV1": "json",
	"resource.Quantity": "quantity", "intstr.IntOrString": "intstr", "runtime.RawExtension": "raw",
	"runtime.Unknown": "raw", "apiextensions.JSON": "json", "types.UID": "str", "types.NodeName": "str",
}

var basic = map[string]string{
	"string": "str", "int32": "i32", "int64": "i64", "int": "i64", "uint8": "i32", "bool": "bool", "float64": "f64",
}

// Formats for which src/schema/rules.rs has a rule, by their names in the types' tags. Others are left out.
var formats = map[string]string{
	"k8s-short-name": "label", "k8s-long-name": "subdomain", "k8s-label-key": "name", "k8s-label-value": "value",
	"k8s-path-segment-name": "path-segment",
}

type decl struct {
	spec *ast.TypeSpec
	tags map[string][]string
}

type gen struct {
	pkg     pkg
	types   map[string]decl
	imports map[string]string
	consts  map[string]ast.Expr
	// The names of the constants of each named type, as they stand in the source.
	values map[string][]string
}

// What stands before a rule that is in force. One that is marked alpha is not, in this version. One for the items of a list,
// or the keys of a map, is marked at the whole, which is where the table has it.
var before = regexp.MustCompile(`^(k8s:beta\([^)]*\)=\+|k8s:eachVal=\+|k8s:eachKey=\+)*`)

// tags reads the `+name=value` lines of comments.
func tags(groups ...*ast.CommentGroup) map[string][]string {
	out := map[string][]string{}
	for _, g := range groups {
		if g == nil {
			continue
		}
		for _, c := range g.List {
			for _, line := range strings.Split(c.Text, "\n") {
				line = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), "//"))
				if strings.HasPrefix(line, "+") {
					k, v, _ := strings.Cut(before.ReplaceAllString(line[1:], ""), "=")
					v, _, _ = strings.Cut(v, " #")
					out[k] = append(out[k], strings.TrimSpace(v))
				}
			}
		}
	}
	return out
}

func load(p pkg) *gen {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", p.module).Output()
	if err != nil {
		log.Fatal(p.module, err)
	}
	g := &gen{p, map[string]decl{}, map[string]string{}, map[string]ast.Expr{}, map[string][]string{}}
	files, _ := filepath.Glob(filepath.Join(strings.TrimSpace(string(out)), p.dir, "*.go"))
	for _, name := range files {
		if base := filepath.Base(name); strings.HasSuffix(base, "_test.go") || strings.HasPrefix(base, "zz_") || strings.HasPrefix(base, "generated") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			log.Fatal(err)
		}
		for _, i := range file.Imports {
			path, _ := strconv.Unquote(i.Path.Value)
			alias := filepath.Base(path)
			if i.Name != nil {
				alias = i.Name.Name
			}
			for _, other := range pkgs {
				if path == other.module+"/"+other.dir {
					g.imports[alias] = other.alias
				}
			}
		}
		for _, d := range file.Decls {
			if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.CONST {
				for _, s := range d.Specs {
					g.constant(s.(*ast.ValueSpec))
				}
			}
			if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.TYPE {
				for _, s := range d.Specs {
					s := s.(*ast.TypeSpec)
					// Some tags stand in a comment of their own, right above the documentation.
					groups := []*ast.CommentGroup{d.Doc, s.Doc}
					for _, c := range file.Comments {
						if c.End() < d.Pos() && d.Doc != nil && d.Doc.Pos()-c.End() <= 3 {
							groups = append(groups, c)
						}
					}
					g.types[s.Name.Name] = decl{s, tags(groups...)}
				}
			}
		}
	}
	return g
}

func (g *gen) constant(s *ast.ValueSpec) {
	if len(s.Values) != 1 {
		return
	}
	name, of := s.Names[0].Name, s.Type
	g.consts[name] = s.Values[0]
	if call, ok := s.Values[0].(*ast.CallExpr); ok && of == nil {
		of = call.Fun
	}
	if of, ok := of.(*ast.Ident); ok {
		g.values[of.Name] = append(g.values[of.Name], name)
	}
}

var gens = map[string]*gen{}

// text is the value of a constant text.
func (g *gen) text(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		v, _ := strconv.Unquote(e.Value)
		return v
	case *ast.CallExpr:
		return g.text(e.Args[0])
	case *ast.Ident:
		return g.text(g.consts[e.Name])
	case *ast.SelectorExpr:
		return gens[g.imports[e.X.(*ast.Ident).Name]].text(e.Sel)
	}
	log.Fatalf("%s: no value for %T", g.pkg.alias, e)
	return ""
}

// enum gives the marks for what a field's type says of its values: which there are, and whether others are refused.
func (g *gen) enum(e ast.Expr) string {
	name := ""
	switch e := e.(type) {
	case *ast.StarExpr:
		return g.enum(e.X)
	case *ast.ArrayType:
		return g.enum(e.Elt)
	case *ast.SelectorExpr:
		if other, ok := gens[g.imports[e.X.(*ast.Ident).Name]]; ok {
			return other.enum(e.Sel)
		}
		return ""
	case *ast.Ident:
		name = e.Name
	}
	d, ok := g.types[name]
	if !ok {
		return ""
	}
	if d.spec.Assign.IsValid() {
		return g.enum(d.spec.Type)
	}
	values := []string{}
	for _, name := range g.values[name] {
		values = append(values, g.text(g.consts[name]))
	}
	out := " v:" + strings.Join(values, ",")
	switch {
	// A mark is one word, and who refuses other values has a rule of its own for them.
	case slices.ContainsFunc(values, func(v string) bool { return strings.Contains(v, " ") }):
		return ""
	case d.tags["k8s:enum"] != nil:
		return out + " enum"
	case d.tags["enum"] != nil:
		return out
	}
	return ""
}

// rules gives the marks for what a field's tags declare.
func (g *gen) rules(f *ast.Field, doc map[string][]string) string {
	out := g.enum(f.Type)
	for _, mark := range []string{"required", "immutable"} {
		if doc["k8s:"+mark] != nil {
			out += " " + mark
		}
	}
	for _, mark := range [][2]string{{"minimum", "min"}, {"maximum", "max"}, {"maxLength", "bytes"}, {"maxBytes", "bytes"}, {"maxItems", "items"}} {
		if v := doc["k8s:"+mark[0]]; v != nil {
			out += " " + mark[1] + ":" + v[0]
		}
	}
	if v := doc["k8s:format"]; v != nil && formats[strings.Trim(v[0], `"`)] != "" {
		mark := " format:"
		if _, ok := f.Type.(*ast.MapType); ok {
			mark = " keys:"
		}
		out += mark + formats[strings.Trim(v[0], `"`)]
	}
	if doc["k8s:unionMember"] != nil {
		out += " one"
	}
	if v := doc["default"]; v != nil {
		text := strings.ReplaceAll(v[0], " ", "")
		if name, ok := strings.CutPrefix(text, "ref("); ok {
			text = g.text(g.consts[strings.TrimSuffix(name, ")")])
		} else if unquoted, err := strconv.Unquote(text); err == nil {
			text = unquoted
		}
		// What the type has anyway when nobody gives it needs no default.
		_, pointer := f.Type.(*ast.StarExpr)
		if pointer || text != "" && text != "0" {
			out += " default:" + text
		}
	}
	return out
}

func (g *gen) named(alias, name string) string {
	full := alias + "." + name
	if s, ok := special[full]; ok {
		return s
	}
	other, ok := gens[alias]
	if !ok {
		log.Fatalf("%s: unknown type %s", g.pkg.alias, full)
	}
	d, ok := other.types[name]
	if !ok {
		log.Fatalf("%s: unknown type %s", g.pkg.alias, full)
	}
	_, isStruct := d.spec.Type.(*ast.StructType)
	if _, nullable := d.tags["protobuf.nullable"]; !isStruct && !nullable {
		return other.typ(d.spec.Type)
	}
	if alias == g.pkg.alias {
		return name
	}
	return full
}

func (g *gen) typ(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return g.typ(e.X)
	case *ast.ArrayType:
		if id, ok := e.Elt.(*ast.Ident); ok && id.Name == "byte" {
			return "bytes"
		}
		return "[]" + g.typ(e.Elt)
	case *ast.MapType:
		return "{}" + g.typ(e.Value)
	case *ast.Ident:
		if b, ok := basic[e.Name]; ok {
			return b
		}
		return g.named(g.pkg.alias, e.Name)
	case *ast.SelectorExpr:
		alias := e.X.(*ast.Ident).Name
		if a, ok := g.imports[alias]; ok {
			alias = a
		}
		return g.named(alias, e.Sel.Name)
	}
	log.Fatalf("%s: no name for %T", g.pkg.alias, e)
	return ""
}

// embedded says whether the field's own fields stand in the parent's JSON object.
func embedded(f *ast.Field) bool {
	return len(f.Names) == 0 && f.Tag != nil && strings.HasPrefix(reflect.StructTag(strings.Trim(f.Tag.Value, "`")).Get("json")+",", ",")
}

func (g *gen) field(f *ast.Field) (number int, line string) {
	if f.Tag == nil {
		return
	}
	raw, _ := strconv.Unquote(f.Tag.Value)
	tag := reflect.StructTag(raw)
	proto, json := strings.Split(tag.Get("protobuf"), ","), strings.Split(tag.Get("json"), ",")
	if len(proto) < 2 || json[0] == "-" {
		return
	}
	number, _ = strconv.Atoi(proto[1])
	facts := ""
	name, t := json[0], g.typ(f.Type)
	if embedded(f) {
		name = "~"
	}
	if slices.Contains(json[1:], "omitempty") {
		facts += "?"
	}
	for _, option := range proto {
		if v, ok := strings.CutPrefix(option, "name="); ok && name == "" {
			name = v
		}
	}
	if _, ok := f.Type.(*ast.StarExpr); ok {
		facts += "*"
	}
	doc := tags(f.Doc, f.Comment)
	if v := tag.Get("patchStrategy"); v != "" {
		facts += " p:" + v
	}
	if v := tag.Get("patchMergeKey"); v != "" {
		facts += " k:" + v
	}
	if v := doc["listType"]; v != nil {
		facts += " l:" + v[0]
	}
	if v := doc["listMapKey"]; v != nil {
		facts += " m:" + strings.Join(v, ",")
	}
	if v := append(doc["structType"], doc["mapType"]...); v != nil {
		facts += " " + v[0]
	}
	if doc["unionDiscriminator"] != nil {
		facts += " discriminator"
	}
	facts += g.rules(f, doc)
	return number, fmt.Sprintf("%d %s %s%s", number, name, t, facts)
}

func (g *gen) message(name string) (string, []string) {
	d := g.types[name]
	s, ok := d.spec.Type.(*ast.StructType)
	if !ok {
		// A named list which may be null: a message with one field, but a plain list in JSON.
		if _, nullable := d.tags["protobuf.nullable"]; nullable {
			return name + " list", []string{"1 items " + g.typ(d.spec.Type) + "?"}
		}
		return "", nil
	}
	head, lines, numbers := name, map[int]string{}, []int{}
	for _, f := range s.Fields.List {
		if number, line := g.field(f); number != 0 {
			if d.tags["union"] != nil && !strings.Contains(line, " discriminator") {
				line += " union-member"
			}
			lines[number] = line
			numbers = append(numbers, number)
		} else if embedded(f) {
			head += " kind"
		}
	}
	if v := append(d.tags["structType"], d.tags["mapType"]...); v != nil && v[0] == "atomic" {
		head += " atomic"
	}
	if strings.HasPrefix(name, "JSONSchemaPropsOr") {
		head += " union"
	}
	sort.Ints(numbers)
	out := []string{}
	for _, n := range numbers {
		out = append(out, lines[n])
	}
	return head, out
}

func main() {
	for _, p := range pkgs {
		gens[p.alias] = load(p)
	}
	for _, p := range pkgs {
		g := gens[p.alias]
		if p.openapi == "" {
			p.openapi = "io.k8s.api." + strings.ReplaceAll(p.dir, "/", ".")
		}
		fmt.Println("@", p.alias, p.openapi, p.apiVersion)
		names := []string{}
		for name := range g.types {
			if _, ok := special[p.alias+"."+name]; !ok {
				names = append(names, name)
			}
		}
		sort.Strings(names)
		for _, name := range names {
			if head, fields := g.message(name); len(fields) > 0 || strings.Contains(head, " kind") {
				fmt.Println("=", head)
				for _, f := range fields {
					fmt.Println(f)
				}
			} else if head != "" && ast.IsExported(name) {
				fmt.Println("=", head)
			}
		}
	}
}
