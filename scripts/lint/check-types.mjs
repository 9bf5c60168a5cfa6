// Reports the type errors in the given files. Unlike `tsc`, it does not report the errors in the
// files that they import, because those may be listed in exceptions.toml.
// Usage: node check-types.mjs DIRECTORY_WITH_TSCONFIG FILE...

import { createRequire } from 'node:module';
import { resolve } from 'node:path';

const packages = new URL('../../target/packages/clients-node/', import.meta.url);
/** @type {typeof import('typescript')} */
const ts = createRequire(packages)('typescript');
const [project, ...names] = process.argv.slice(2);

// TypeScript needs an extension, so it sees a script without one under another name.
const files = new Map(names.map((name) => [resolve(/\.[cm]?[jt]sx?$/.test(name) ? name : `${name}.js`), name]));
const config = ts.readJsonConfigFile(resolve(project, 'tsconfig.json'), ts.sys.readFile);
const parsed = ts.parseJsonSourceFileConfigFileContent(config, ts.sys, project);
const host = ts.createCompilerHost(parsed.options);
host.readFile = (/** @type {string} */ path) => ts.sys.readFile(files.get(path) ?? path);

const program = ts.createProgram([...files.keys()], parsed.options, host);
const errors = ts.sortAndDeduplicateDiagnostics([
  ...ts.getConfigFileParsingDiagnostics(parsed),
  ...[...files.keys()].flatMap((path) => ts.getPreEmitDiagnostics(program, program.getSourceFile(path))),
]);
process.stdout.write(ts.formatDiagnostics(errors, host));
process.exitCode = errors.length > 0 ? 1 : 0;
