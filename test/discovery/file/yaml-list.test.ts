import { expect, test } from 'vitest'
import { parseYaml } from '../../../src/base/yaml.ts'
import { parseYamlItem, splitYamlList } from '../../../src/discovery/file/yaml-list.ts'

const NOTATIONS = [
  `# pools\n---\nlist: # all\n  - name: web # one\n    port: 80\n\n    to: [10.0.0.5:80, '[fd00::6]:80']\n    check: http /up\n  - name: db\n`,
  'list:\n- name: "a"\n  to:\n  - 10.0.0.5:80\n  - b\n# next\n- to:\n    - c\n  port: 1',
  'list:\r\n - {name: a, port: 80, to: [b:1,c]}\r\n - { to: [] } # none\r\n',
  '{"list": [{"name": "a", "to": ["b:1"]},\n {"port": 80}]}\n',
]
const INSERTIONS = [
  ...' \t\r\n-:#,[]{}\'"\\&*!|>?%.0e\u00a0\u2028',
  '\n  - ',
  '\n---\n',
  ': ',
  ' #',
  '"name":1,',
  'null',
]

async function parseByItem(text: string): Promise<unknown> {
  const items = await Promise.all(splitYamlList(text, 'list')?.map(parseYamlItem) ?? [undefined])
  return items.includes(undefined) ? undefined : { list: items }
}

async function parseWhole(text: string): Promise<unknown> {
  const { document, syntaxErrors } = await parseYaml(text, 'f')
  return syntaxErrors.length > 0 ? syntaxErrors : document.toJS()
}

test.each(NOTATIONS)('parses %j item by item', async (text) => {
  expect(await parseByItem(text)).toEqual(await parseWhole(text))
})

test.each(NOTATIONS)(
  'agrees with the library or declines, after any small edit of %j',
  async (valid) => {
    for (let at = 0; at <= valid.length; at++) {
      const [head, tail] = [valid.slice(0, at), valid.slice(at)]
      const edits = [head, head + tail.slice(1), ...INSERTIONS.map((each) => head + each + tail)]
      for (const text of edits) {
        const parsed = await parseByItem(text)
        if (parsed !== undefined)
          expect(parsed, JSON.stringify(text)).toEqual(await parseWhole(text))
      }
    }
  },
)
