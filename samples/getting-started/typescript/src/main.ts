import { randomUUID } from 'node:crypto';
import { Client, Connection } from '@temporalio/client';
import { DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import * as activities from './activities';
import { order } from './workflows';

const address = 'localhost:7233';
const taskQueue = 'orders-typescript';

async function main(): Promise<void> {
  Runtime.install({ logger: new DefaultLogger('WARN') });
  const connection = await NativeConnection.connect({ address });
  const worker = await Worker.create({ connection, taskQueue, activities, workflowsPath: require.resolve('./workflows') });
  const client = new Client({ connection: await Connection.connect({ address }) });

  const options = { workflowId: `order-${randomUUID()}`, taskQueue };
  console.log(await worker.runUntil(client.workflow.execute(order, { ...options, args: ['a kettle'] })));
  await connection.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
