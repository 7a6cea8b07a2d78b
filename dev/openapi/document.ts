/**
 * Generates `docs/reference/openapi.json` from `operations.ts`. **Source:** OpenAPI Specification
 * 3.1
 */
import { join } from 'node:path'
import { API } from 'typescript/unstable/sync'
import { type Schema, Schemas } from './schemas.ts'

const JSON_TYPE = 'application/json'
const ERROR = {
  description: 'An error; docs/reference/errors.md lists the codes.',
  content: { [JSON_TYPE]: { schema: { $ref: '#/components/schemas/Problem' } } },
}

export function renderOpenApi(): string {
  const schemas = readSchemas()
  const { Operations: operations, ...components } = schemas.components
  const paths: Record<string, object> = {}
  for (const [key, operation] of Object.entries(operations?.properties ?? {})) {
    const path = key.replace('POST ', '')
    const method = path === key ? 'get' : 'post'
    paths[path] = { ...paths[path], [method]: operationOf(path, operation, schemas) }
  }
  const document = {
    openapi: '3.1.0',
    info: { title: 'navstar', version: '1', description: 'See docs/reference/api.md.' },
    security: [{}, { token: [] }],
    paths,
    components: {
      securitySchemes: { token: { type: 'http', scheme: 'bearer' } },
      responses: { Error: ERROR },
      schemas: components,
    },
  }
  return `${JSON.stringify(document, null, 1)}\n`
}

function readSchemas(): Schemas {
  const config = join(import.meta.dirname, '../../tsconfig.node.json')
  const api = new API()
  try {
    const project = api.updateSnapshot({ openProjects: [config] }).getProject(config)
    const file = project?.program.getSourceFile(join(import.meta.dirname, 'operations.ts'))
    const module = file && project?.checker.getSymbolAtLocation(file)
    const symbol = module && project?.checker.getMemberInModuleExports(module, 'Operations')
    if (!project || !symbol) throw new Error('the compiler does not find Operations')
    const schemas = new Schemas(project.checker)
    schemas.of(project.checker.getDeclaredTypeOfSymbol(symbol))
    return schemas
  } finally {
    api.close()
  }
}

function operationOf(path: string, operation: Schema, schemas: Schemas): object {
  const { query = {}, body, answer, media } = operation.properties ?? {}
  const { properties = {}, required = [] } = schemas.resolve(query)
  const parameters = Object.entries(properties).map(([name, { description, ...schema }]) => {
    const place = path.includes(`{${name}}`) ? 'path' : 'query'
    return { name, in: place, description, required: required.includes(name), schema }
  })
  const content = { [String(media?.enum?.[0] ?? JSON_TYPE)]: { schema: answer } }
  return {
    summary: operation.description,
    ...(parameters.length > 0 && { parameters }),
    ...(body && {
      security: [{ token: [] }],
      requestBody: { required: true, content: { [JSON_TYPE]: { schema: body } } },
    }),
    responses: {
      200: { description: 'OK', content },
      default: { $ref: '#/components/responses/Error' },
    },
  }
}
